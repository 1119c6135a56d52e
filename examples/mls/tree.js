// Works around a fault of ts-mls 1.6.4. A new member demands that all nodes above an unmerged leaf have equal lists of
// such leaves, and so refuses many valid groups of six or more. This file makes the check of RFC 9420 in its place.

import { directPath, leafWidth, toNodeIndex } from 'ts-mls/treemath.js'

/**
 * Each unmerged leaf of a node must exist below it, and be listed by all nodes in between that are not blank.
 * @param {import('ts-mls').RatchetTree} tree
 */
function checkUnmergedLeaves (tree) {
  /** @param {number} at */
  const unmergedAt = (at) => (tree[at]?.nodeType === 'parent' ? tree[at].parent.unmergedLeaves : [])
  for (const at of tree.keys()) {
    for (const leaf of unmergedAt(at)) {
      const path = tree[2 * leaf] ? directPath(toNodeIndex(2 * leaf), leafWidth(tree.length)) : []
      const height = path.indexOf(toNodeIndex(at))
      const isListed = path.slice(0, height).every((between) => !tree[between] || unmergedAt(between).includes(leaf))
      if (height < 0 || !isListed) throw new Error('the tree has a wrong unmerged leaf')
    }
  }
}

/**
 * Returns the tree for `joinGroup`. The faulty check is the first to call `entries`, and only that call leaves the
 * lists out. Signatures, parent hashes and the tree's hash are still verified on the whole tree.
 * @param {import('ts-mls').RatchetTree} tree
 */
export function forJoining (tree) {
  checkUnmergedLeaves(tree)
  const merged = tree.map((node) => {
    return node?.nodeType === 'parent' ? { ...node, parent: { ...node.parent, unmergedLeaves: [] } } : node
  })
  const first = [merged]
  return Object.assign([...tree], { entries: () => (first.pop() ?? tree).entries() })
}

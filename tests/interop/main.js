// js-libp2p and kubo against clusters of Waystation: `make interop`, or `node main.js PATH_OF_WAYSTATION`.

import './shim.js'

// Time-out for all checks together, which take far less.
const MOST_SECONDS = 400

const [binary] = process.argv.slice(2)
if (!binary) {
  console.error('usage: node main.js PATH_OF_WAYSTATION')
  process.exit(64)
}

// These need the shim, so they are imported after it.
const { Cluster } = await import('./cluster.js')
const { stopPeers } = await import('./peer.js')
const { fetchKubo, killKubos } = await import('./kubo.js')
const { balancedChecks, checks } = await import('./checks.js')
const { topicRuns } = await import('./checks/topics.js')

const runs = [[Cluster.start, checks], [Cluster.startBalanced, balancedChecks], ...topicRuns]

const program = await fetchKubo()
let doing, cluster
const end = async () => { killKubos(); await cluster?.end() }
process.once('exit', () => { killKubos(); cluster?.kill() })
for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => end().finally(() => process.exit(1)))
setTimeout(() => failed(new Error(`all together took more than ${MOST_SECONDS} s`)), MOST_SECONDS * 1000)

try {
  for (const [start, list] of runs) {
    doing = 'the cluster starts'
    cluster = Object.assign(await start(binary), { program })
    await cluster.ready()
    for (const [what, check] of list) {
      doing = what
      const began = performance.now()
      const counted = await check(cluster)
      console.log(`ok  ${what} (${counted ? `${counted}; ` : ''}${Math.round(performance.now() - began)} ms)`)
    }
    await stopPeers()
    await end()
  }
} catch (error) {
  await failed(error)
}
console.log(`${runs.flatMap(([, list]) => list).length} passed, 0 failed`)
process.exit(0)

async function failed (error) {
  await end()
  console.error(cluster?.logs())
  console.error(error)
  console.log(`FAILED  ${doing}: ${error.message}`)
  process.exit(1)
}

// Builds elements. Strings only ever become text, so a name from outside cannot become markup.

/** @typedef {Node | string | false} Child */

/**
 * @param {string} tag
 * @param {Record<string, string>} attributes
 * @param {Child[]} children Those that are `false` are left out.
 */
export function html(tag, attributes = {}, ...children) {
  return filled(document.createElement(tag), attributes, children);
}

/**
 * @param {string} tag
 * @param {Record<string, string>} attributes
 */
export function svg(tag, attributes = {}) {
  return filled(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, []);
}

/**
 * @template {Element} E
 * @param {E} element
 * @param {Record<string, string>} attributes
 * @param {Child[]} children
 */
function filled(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children.filter((child) => child !== false));
  return element;
}

/** @param {string} id An id of index.html. */
export function byId(id) {
  return /** @type {HTMLElement} */ (document.getElementById(id));
}

/**
 * Gives `parent` these children. A present child of the same sort stays and is brought up to date, so that selected
 * text stays selected and an open entry stays open. Children that change their order need an attribute `data-key`.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function show(parent, ...children) {
  const spare = [...parent.childNodes];
  const wanted = children
    .filter((child) => child !== false)
    .map((child) => (child instanceof Node ? child : new Text(child)))
    .map((child) => {
      const index = spare.findIndex((old) => sortOf(old) === sortOf(child));
      return index < 0 ? child : updated(spare.splice(index, 1)[0], child);
    });
  spare.forEach((old) => old.remove());
  wanted.forEach((child, index) => {
    if (parent.childNodes[index] === child) return;
    // Moving a node ends a selection or the focus in it, so its neighbours move instead.
    const isInUse = getSelection()?.containsNode(child, true) || child.contains(document.activeElement);
    if (child.parentNode !== parent || !isInUse) parent.insertBefore(child, parent.childNodes[index] ?? null);
    while (parent.childNodes[index] !== child) parent.append(parent.childNodes[index]);
  });
}

/** @param {Node} node */
function sortOf(node) {
  const marks = node instanceof Element ? [node.getAttribute("class"), node.getAttribute("data-key")] : [];
  return [node.nodeName, ...marks].join();
}

/**
 * Makes `old` equal to `model`, except that the reader decides whether it is open.
 * @param {Node} old
 * @param {Node} model
 */
function updated(old, model) {
  if (old.isEqualNode(model)) return old;
  if (!(old instanceof Element && model instanceof Element)) return Object.assign(old, { nodeValue: model.nodeValue });
  for (const name of old.getAttributeNames()) {
    if (name !== "open" && !model.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of model.attributes) old.setAttribute(name, value);
  show(old, ...model.childNodes);
  return old;
}

/**
 * Gives `parent` a child for each item. A child stays as long as its key does, and so keeps the focus.
 * @template Item
 * @param {HTMLElement} parent
 * @param {Item[]} items
 * @param {(item: Item) => string} keyOf
 * @param {(item: Item) => HTMLElement} create
 * @param {(child: HTMLElement, item: Item) => void} fill
 */
export function showKept(parent, items, keyOf, create, fill) {
  const present = /** @type {HTMLElement[]} */ ([...parent.children]);
  const kept = new Map(present.map((child) => [child.dataset.id, child]));
  const wanted = new Set(items.map(keyOf));
  present.filter((child) => !wanted.has(child.dataset.id ?? "")).forEach((child) => child.remove());
  items.forEach((item, index) => {
    const child = kept.get(keyOf(item)) ?? create(item);
    child.dataset.id = keyOf(item);
    if (parent.children[index] !== child) parent.insertBefore(child, parent.children[index] ?? null);
    fill(child, item);
  });
}

/**
 * Returns an entry of a description list.
 * @param {string} term
 * @param {Child[]} description
 */
export function entry(term, ...description) {
  return html("div", {}, html("dt", {}, term), html("dd", {}, ...description));
}

/** @param {number} ms */
export function pause(ms) {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

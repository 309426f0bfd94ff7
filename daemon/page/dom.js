// Describes elements, and updates the document to match. Strings only ever become text nodes and attribute values.
// Elements that stay are kept, and with them the focus, the selection and what is being typed.

/** @typedef {string | number | boolean | null | undefined | ((event: any) => void)} Property */
/** @typedef {{tag: string, properties: Record<string, Property>, children: (Shape | string)[]}} Shape */
/** @typedef {Shape | string | false | null | undefined | Contents} Content */
/** @typedef {Content[]} Contents */

const SVG = "http://www.w3.org/2000/svg";

/** @type {WeakMap<Node, Shape>} */
const shapes = new WeakMap();

/** They would show a text in another order than it has. */
const OVERRIDES = /[\u202a-\u202e\u2066-\u2069]/g;

/**
 * An element. `tag` may have classes, as in `p.muted`; `key` tells it from its siblings.
 * @param {string} tag
 * @param {Record<string, Property>} properties
 * @param {Contents} children
 * @returns {Shape}
 */
export function h(tag, properties, ...children) {
  const [name = "div", ...classes] = tag.split(".");
  const all = [...classes, properties.class].filter(Boolean).join(" ");
  return { tag: name, properties: { ...properties, class: all || null }, children: flat(children) };
}

/**
 * @param {Content} content
 * @returns {(Shape | string)[]}
 */
function flat(content) {
  if (Array.isArray(content)) return content.flatMap(flat);
  if (typeof content === "string" && content) return [content.replace(OVERRIDES, "\ufffd")];
  return content ? [content] : [];
}

/** @param {Shape | string | undefined} shape */
function kind(shape) {
  if (typeof shape !== "object") return "";
  return `${shape.tag} ${shape.properties.key ?? ""}`;
}

/**
 * Makes `content` the children of `parent`.
 * @param {Element} parent
 * @param {Content} content
 */
export function patch(parent, content) {
  /** @type {Map<string, ChildNode[]>} */
  const old = new Map();
  for (const node of parent.childNodes) {
    const key = kind(shapes.get(node));
    old.set(key, [...(old.get(key) ?? []), node]);
  }
  const nodes = flat(content).map((shape) => update(parent, old.get(kind(shape))?.shift(), shape));
  // First, so that what stays need not be moved, which would take the focus from it.
  for (const node of [...old.values()].flat()) node.remove();
  const focused = document.activeElement;
  nodes.forEach((node, at) => {
    if (parent.childNodes[at] !== node) parent.insertBefore(node, parent.childNodes[at] ?? null);
  });
  if (focused instanceof HTMLElement && focused !== document.activeElement) focused.focus({ preventScroll: true });
}

/**
 * @param {Element} parent
 * @param {ChildNode | undefined} node
 * @param {Shape | string} shape
 * @returns {ChildNode}
 */
function update(parent, node, shape) {
  if (typeof shape === "string") {
    if (node && node.nodeValue !== shape) node.nodeValue = shape;
    return node ?? document.createTextNode(shape);
  }
  const space = shape.tag === "svg" ? SVG : parent.namespaceURI;
  const element = node instanceof Element ? node : document.createElementNS(space, shape.tag);
  const before = shapes.get(element)?.properties ?? {};
  for (const name of Object.keys({ ...before, ...shape.properties })) {
    const value = shape.properties[name];
    if (name === "key" || value === before[name]) continue;
    if (name.startsWith("on")) Reflect.set(element, name, value ?? null);
    else if (value === false || value === null || value === undefined) element.removeAttribute(name);
    else element.setAttribute(name, value === true ? "" : String(value));
  }
  shapes.set(element, shape);
  patch(element, shape.children);
  return element;
}

/** @param {string} id */
export function byId(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`the page has no #${id}`);
  return element;
}

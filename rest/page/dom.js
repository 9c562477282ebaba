// Builds and updates elements. Text from nodes and users is untrusted, so it only ever becomes text nodes or
// attribute values.

export const byId = (id) => document.getElementById(id);

// el('td.short', {title: 'x'}, 'text', child) leaves out children that are empty or false.
export function el(selector, ...children) {
  const [tag, ...classes] = selector.split('.');
  const node = ['svg', 'rect', 'title'].includes(tag)
    ? document.createElementNS('http://www.w3.org/2000/svg', tag)
    : document.createElement(tag);
  if (classes.length) node.classList.add(...classes);
  for (const child of children.flat(Infinity).filter(Boolean)) {
    if (child instanceof Node || typeof child === 'string') node.append(child);
    else for (const [name, value] of Object.entries(child)) node.setAttribute(name, value);
  }
  return node;
}

// patch updates a node's children to match wanted. Unchanged nodes are kept, to preserve selection and focus.
function patch(node, wanted) {
  const children = [...wanted.childNodes];
  while (node.childNodes.length > children.length) node.lastChild.remove();
  children.forEach((next, i) => {
    const old = node.childNodes[i];
    if (!old) node.append(next);
    else if (!old.cloneNode().isEqualNode(next.cloneNode())) old.replaceWith(next);
    else patch(old, next);
  });
}

// render is like patch, but moves the focus from a replaced link to the link with the same data-key, or else to
// the one that its data-fallback names.
export function render(node, content) {
  const focused = document.activeElement;
  patch(node, el('div', content));
  if (focused.isConnected) return;
  focusFirstOf(focused.dataset.key, focused.dataset.fallback);
}

// focusFirstOf focuses the first of the data-keys that is on the page.
export function focusFirstOf(...keys) {
  const find = (key) => document.querySelector(`[data-key="${CSS.escape(key)}"]`);
  keys.filter(Boolean).map(find).find(Boolean)?.focus({ preventScroll: true });
}

export const focusKey = (key, fallback = '') => ({ 'data-key': key, 'data-fallback': fallback });

export function linkTo(state) {
  return { href: `#${new URLSearchParams(Object.entries(state).filter(([, value]) => value))}` };
}

export const title = (...children) => el('h1', { tabindex: -1 }, focusKey('title'), children);
export const notice = (color, label, text) => text && el(`p.notice.${color}`, el('b', `${label}: `), text);
export const figure = (value, label) => el('span', el('b', value), ' ', label);
export const headings = (...names) => el('thead', el('tr', names.map((name) => el('th', name))));

export function rect(classes, from, share, title) {
  return el(`rect.${classes}`, { x: `${100 * from}%`, width: `${100 * share}%`, height: '100%' }, el('title', title));
}

// Describes elements, and changes the page to match the description. Text from
// servers and people only becomes text nodes and attributes, never markup.

const SVG = "http://www.w3.org/2000/svg";

// h describes an element. In props, `on` has event handlers, `prop` DOM properties,
// and `style` custom CSS properties. `key` identifies the element among its
// siblings. `ref` is called with the element once it is in the document. `opaque`
// leaves its content alone. All others are attributes.
export function h(tag, props, ...children) {
  return { tag, props: props ?? {}, key: props?.key, children: clean(children) };
}

function clean(children) {
  return children.flat(Infinity)
    .filter((child) => child !== null && child !== undefined && child !== false && child !== "")
    .map((child) => (typeof child === "object" ? child : { text: String(child) }));
}

// patch changes the children of an element to those described. Elements that stay
// keep their focus, their scroll position and what was typed into them.
export function patch(parent, children) {
  // Remove the children that came with the document.
  if (!parent.described) parent.replaceChildren();
  const before = parent.described ?? [];
  const after = clean([children]);
  const keyed = new Map();
  const free = [];
  for (const old of before) {
    if (old.key === undefined || keyed.has(old.key)) free.push(old); // hidden key names repeat
    else keyed.set(old.key, old);
  }
  for (const node of after) {
    const old = node.key === undefined ? takeAlike(free, node) : keyed.get(node.key);
    if (old && alike(old, node)) {
      keyed.delete(node.key);
      node.el = old.el;
      update(node, old);
    } else {
      node.el = create(node, parent);
    }
  }
  for (const old of [...keyed.values(), ...free]) old.el.remove();
  after.forEach((node, at) => {
    if (parent.childNodes[at] !== node.el) parent.insertBefore(node.el, parent.childNodes[at] ?? null);
  });
  parent.described = after;
  for (const node of after) {
    if (node.fresh) {
      node.fresh = false;
      // Later, when everything that was described is in the document.
      if (node.props.ref) queueMicrotask(() => node.props.ref(node.el));
    }
  }
}

function alike(a, b) {
  return a.tag === b.tag && a.key === b.key;
}

function takeAlike(free, node) {
  const at = free.findIndex((old) => alike(old, node));
  return at < 0 ? undefined : free.splice(at, 1)[0];
}

function create(node, parent) {
  if (node.tag === undefined) return document.createTextNode(node.text);
  const svg = node.tag === "svg" || (parent.namespaceURI === SVG && parent.localName !== "foreignObject");
  const el = svg ? document.createElementNS(SVG, node.tag) : document.createElement(node.tag);
  node.el = el;
  node.fresh = true;
  update(node, { props: {}, children: [] });
  return el;
}

function update(node, old) {
  const { el, props } = node;
  if (node.tag === undefined) {
    if (node.text !== old.text) el.data = node.text;
    return;
  }
  for (const name of new Set([...Object.keys(old.props), ...Object.keys(props)])) {
    if (!special.has(name) && old.props[name] !== props[name]) setAttribute(el, name, props[name]);
  }
  for (const [name, value] of Object.entries(props.style ?? {})) {
    if (old.props.style?.[name] !== value) el.style.setProperty(name, value);
  }
  listen(el, props.on ?? {});
  // Other code draws the content of an opaque element, such as a chart.
  if (!props.opaque) patch(el, node.children);
  for (const [name, value] of Object.entries(props.prop ?? {})) {
    // Compare with the last description, not with what a person has typed since.
    if (old.props.prop?.[name] !== value) el[name] = value;
  }
}

const special = new Set(["on", "prop", "style", "key", "ref", "opaque"]);

function setAttribute(el, name, value) {
  if (value === undefined || value === null || value === false) el.removeAttribute(name);
  else el.setAttribute(name, value === true ? "" : String(value));
}

// listen adds one listener for each event. It calls the handler of the latest
// description.
function listen(el, handlers) {
  el.handlers = handlers;
  el.listened ??= new Set();
  for (const name of Object.keys(handlers)) {
    if (el.listened.has(name)) continue;
    el.listened.add(name);
    el.addEventListener(name, (event) => el.handlers[name]?.(event));
  }
}

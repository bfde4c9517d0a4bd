// These functions build the page's elements. Text only ever becomes a text node, so no data can become markup.

const byId = (id) => document.getElementById(id);
const cssValue = (name) => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();
const isShown = (child) => child !== null && child !== undefined && child !== false && child !== "";

// el("td.number", {title: "why"}, "text", child) makes an element. It leaves out children that are null, false or empty.
function el(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const element = document.createElement(tag);
  if (classes.length) element.className = classes.join(" ");
  if (children[0]?.constructor === Object) {
    for (const [name, value] of Object.entries(children.shift())) {
      if (name === "style") element.style.cssText = value; // The Content-Security-Policy forbids the attribute.
      else if (name === "onclick") element.onclick = value;
      else if (isShown(value)) element.setAttribute(name, value);
    }
  }
  element.append(...children.flat(Infinity).filter(isShown));
  return element;
}

// Gives `parent` these children. It keeps the nodes that it can, so an update disturbs neither focus, selection nor scrolling.
function fill(parent, ...children) {
  patchChildren(parent, el("div", null, children));
}

function patchChildren(old, fresh) {
  const wanted = [...fresh.childNodes];
  while (old.childNodes.length > wanted.length) old.lastChild.remove();
  wanted.forEach((node, i) => (old.childNodes[i] ? patch(old.childNodes[i], node) : old.append(node)));
}

function patch(old, fresh) {
  if (old.nodeName !== fresh.nodeName) return old.replaceWith(fresh);
  if (old.isEqualNode(fresh)) return;
  if (old.nodeType === Node.TEXT_NODE) return void (old.data = fresh.data);
  for (const name of old.getAttributeNames()) {
    if (name !== "open" && !fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (name === "style") old.style.cssText = value;
    else old.setAttribute(name, value);
  }
  old.onclick = fresh.onclick;
  patchChildren(old, fresh);
}

// Fills a section, or hides it if it has no content.
function section(id, title, note, ...content) {
  byId(id).hidden = !content.flat(Infinity).some(isShown);
  fill(byId(id), el("div.head", el("h2", title), note && el("span.note", note)), content);
}

const setPressed = (button, isPressed) => button.setAttribute("aria-pressed", isPressed);

// Shows the tooltip beside a point of the window.
function showTooltip(x, y, ...content) {
  const tooltip = byId("tooltip");
  fill(tooltip, content);
  tooltip.hidden = false;
  const left = x + 14 + tooltip.offsetWidth < innerWidth - 20 ? x + 14 : Math.max(4, x - 14 - tooltip.offsetWidth);
  tooltip.style.transform = `translate(${left}px, ${Math.max(4, y - tooltip.offsetHeight - 10)}px)`;
}

function hideTooltip() {
  byId("tooltip").hidden = true;
}

const tooltipRow = (colour, name, value) => el("div.row", el("i", { style: `background: ${colour}` }), el("span", name), el("b", value));

// Changes to one element. Nothing here parses markup, so users' text stays text.

import type { Props } from "./jsx-runtime";

const SVG = "http://www.w3.org/2000/svg";
const CONTROLS = ["input", "select", "textarea"];

export function createElement(tag: string, parent: Element): Element {
  return document.createElementNS(tag === "svg" ? SVG : parent.namespaceURI, tag);
}

export function setProps(element: Element, old: Props, props: Props): void {
  for (const name in { ...old, ...props }) {
    const value = props[name];
    if ((name === "value" || name === "checked") && CONTROLS.includes(element.localName)) {
      // The user changes these too. Writing what is there already could move the caret.
      if (Reflect.get(element, name) !== value) Reflect.set(element, name, value ?? "");
    } else if (name !== "children" && value !== old[name]) {
      if (name === "ref") Object.assign(value ?? {}, { current: element });
      else if (name.startsWith("on")) Reflect.set(element, name.toLowerCase(), value);
      else setAttribute(element, name.replace("tabIndex", "tabindex"), value as string | number | boolean | null);
    }
  }
}

function setAttribute(element: Element, name: string, value?: string | number | boolean | null): void {
  const isSpelledOut = name.startsWith("aria-") || name === "spellcheck";
  if (value == null) element.removeAttribute(name);
  else if (typeof value === "boolean" && !isSpelledOut) element.toggleAttribute(name, value);
  else element.setAttribute(name, String(value));
}

/** Events such as `close` come even after an element was removed. */
export function dropHandlers(node: Node, props: Props): void {
  for (const name in props) if (name.startsWith("on")) Reflect.set(node, name.toLowerCase(), null);
}

/** Inserts and orders the children. A node that is moved loses the focus, so the others move around that one. */
export function arrange(parent: Element, nodes: ChildNode[]): void {
  let next = parent.firstChild;
  for (const node of nodes) {
    if (node === next || node.contains(document.activeElement)) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

// Keeps the document equal to what the components return.
//
// A child keeps its state and its DOM node while its type and its key stay the same. Without a key, its position counts;
// `false` and `null` take a position, and so does a whole array. A change of state marks the path to the root, and one
// pass in a microtask follows all marked paths.

import { arrange, createElement, dropHandlers, setProps } from "./dom";
import { Fragment, VNode, type Children } from "./jsx-runtime";
import { runEffects, State } from "./state";

const TEXT = "#text";

function describe(child: Children): VNode | undefined {
  if (child instanceof VNode) return child;
  if (Array.isArray(child)) return new VNode(Fragment, { children: child });
  return child == null || typeof child === "boolean" ? undefined : new VNode(TEXT, { text: String(child) });
}

/** A text, an element or a component that is in the document. */
class Mounted {
  private vnode?: VNode;
  private state?: State;
  private output: Children;
  private children = new Map<string | number, Mounted>();
  private isMarked = false;

  constructor(
    private readonly markParent: () => void,
    /** A component has none. */
    private node?: Element | Text,
  ) {}

  private readonly mark = (): void => {
    if (this.isMarked) return;
    this.isMarked = true;
    this.markParent();
  };

  update(vnode: VNode, parent: Element): void {
    const [old, { type, props }] = [this.vnode, vnode];
    if (vnode === old && !this.isMarked) return;
    [this.vnode, this.isMarked] = [vnode, false];
    if (typeof type === "function") {
      this.state ??= new State(this.mark);
      if (vnode !== old || this.state.hasChanged) this.output = this.state.run(() => type(props));
      this.updateChildren(this.output, parent);
    } else if (type === TEXT) {
      // Writing the same text would clear the user's selection.
      if (props.text !== old?.props.text) (this.node ??= new Text()).nodeValue = props.text as string;
    } else {
      const element = (this.node ??= createElement(type, parent)) as Element;
      this.updateChildren(props.children, element);
      arrange(element, this.childNodes());
      // Last, because a select takes only the value of an option that it has.
      setProps(element, old?.props ?? {}, props);
    }
  }

  private updateChildren(wanted: Children, parent: Element): void {
    const unused = this.children;
    this.children = new Map();
    (Array.isArray(wanted) ? wanted : [wanted]).forEach((it, position) => {
      const vnode = describe(it);
      if (!vnode) return;
      const id = vnode.key === undefined || this.children.has(`${vnode.key}`) ? position : `${vnode.key}`;
      let child = unused.get(id);
      if (child?.vnode?.type === vnode.type) unused.delete(id);
      else child = new Mounted(this.mark);
      this.children.set(id, child);
      child.update(vnode, parent);
    });
    for (const child of unused.values()) {
      child.dispose();
      for (const node of child.node ? [child.node] : child.childNodes()) node.remove();
    }
  }

  private childNodes(): ChildNode[] {
    return [...this.children.values()].flatMap((it) => it.node ?? it.childNodes());
  }

  private dispose(): void {
    this.state?.dispose();
    if (this.node && this.vnode) dropHandlers(this.node, this.vnode.props);
    for (const child of this.children.values()) child.dispose();
  }
}

/** Fills an empty element, and keeps it up to date. */
export function render(children: Children, element: Element): void {
  const root = new Mounted(() => queueMicrotask(pass), element);
  const pass = (): void => {
    root.update(new VNode(element.localName, { children }), element);
    runEffects();
  };
  pass();
}

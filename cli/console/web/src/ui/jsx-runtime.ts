// What JSX is compiled to, and its types.

export type Children = VNode | string | number | boolean | null | undefined | Children[];
export type Props = Record<string, unknown> & { children?: Children };
type Key = string | number;

/** The description of an element or a component. It is a class, so that no parsed JSON can pass for one. */
export class VNode {
  constructor(
    readonly type: string | ((props: Props) => Children),
    readonly props: Props,
    readonly key?: Key,
  ) {}
}

export const jsx = (type: VNode["type"], props: Props, key?: Key): VNode => new VNode(type, props, key);
export const jsxs = jsx;
export const Fragment = ({ children }: Props): Children => children;

type EventName = "Change" | "Click" | "Close" | "Input" | "PointerLeave" | "PointerMove" | "Submit" | "Toggle";
type Common<E> = { key?: Key; ref?: { current: E | null }; class?: string; children?: Children } & {
  [N in EventName as `on${N}`]?: (event: HTMLElementEventMap[Lowercase<N>] & { currentTarget: E }) => void;
};
type Attributes<E> = { [N in keyof E as E[N] extends string | number | boolean | null ? N : never]?: E[N] };
type Html = {
  [T in keyof HTMLElementTagNameMap]: Common<HTMLElementTagNameMap[T]> & Attributes<HTMLElementTagNameMap[T]>;
};
type Shape = Partial<
  Record<"cx" | "cy" | "d" | "height" | "points" | "r" | "role" | "viewBox" | "x" | "y", string | number>
>;
type Svg = Record<"circle" | "g" | "path" | "polyline" | "svg" | "text", Common<SVGElement> & Shape>;

// eslint-disable-next-line @typescript-eslint/no-namespace -- TypeScript looks for this namespace.
export declare namespace JSX {
  type Element = VNode;
  type IntrinsicElements = Html & Svg;
  type IntrinsicAttributes = { key?: Key };
}

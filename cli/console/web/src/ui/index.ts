// The renderer of the pages: components are functions that return JSX, and keep their state in hooks.

export { useEffect, useMemo, useRef, useState } from "./state";
export type { Children, VNode } from "./jsx-runtime";
export { render } from "./tree";

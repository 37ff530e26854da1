// Keys, values and headers: as text, as a JSON tree, or as hex.

import { count, hex, octets, size } from "../format";
import type { Bytes } from "../shapes";
import { useMemo, useState, type VNode } from "../ui";

const CHILDREN_STEP = 200;
const HEX_BYTES_STEP = 4096;

/** Small binary numbers and protobuf messages are often valid UTF-8, but have control characters. */
function readable(bytes: Bytes): string | undefined {
  return typeof bytes === "string" && !/(?![\t\n\r])\p{Cc}|^[\t\n\r]+$/u.test(bytes) ? bytes : undefined;
}

/** On one line. */
export function Preview({ bytes }: { bytes: Bytes }): VNode {
  if (bytes === null || bytes === "") return <i class="faint">{bytes === null ? "none" : "empty"}</i>;
  const text = readable(bytes);
  return text ? <bdi class="mono">{text}</bdi> : <span class="mono binary">{hex(octets(bytes))}</span>;
}

/** A number as it was written: JavaScript would round a large id. */
class Literal {
  constructor(readonly source: string) {}
}

function parse(text: string): object | undefined {
  const keep = (_: string, value: unknown, context?: { source?: string }): unknown =>
    typeof value === "number" && context?.source ? new Literal(context.source) : value;
  try {
    return /^\s*[[{]/.test(text) ? (JSON.parse(text, keep) as object) : undefined;
  } catch {
    return undefined;
  }
}

function JsonNode({ name, value, depth }: { name?: string; value: unknown; depth: number }): VNode {
  const isLeaf = typeof value !== "object" || value === null || value instanceof Literal;
  const entries: [string, unknown][] = isLeaf ? [] : Object.entries(value);
  const [isOpen, setOpen] = useState(depth === 0 || (depth < 3 && entries.length <= 12));
  const [limit, setLimit] = useState(CHILDREN_STEP);
  const label = name !== undefined && <bdi class="name">{name}: </bdi>;
  if (isLeaf) {
    return (
      <div>
        {label}
        <bdi class={typeof value === "string" ? "string" : "literal"}>
          {value instanceof Literal ? value.source : JSON.stringify(value)}
        </bdi>
      </div>
    );
  }
  return (
    <details open={isOpen} onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>
        {label}
        <span class="faint">{Array.isArray(value) ? `[${count(entries.length)}]` : `{${count(entries.length)}}`}</span>
      </summary>
      {isOpen && entries.slice(0, limit).map(([key, child]) => <JsonNode name={key} value={child} depth={depth + 1} />)}
      {entries.length > limit && <button onClick={() => setLimit(limit + CHILDREN_STEP)}>Show more</button>}
    </details>
  );
}

function HexDump({ bytes }: { bytes: Uint8Array }): VNode {
  const [limit, setLimit] = useState(HEX_BYTES_STEP);
  const lines = [];
  for (let at = 0; at < Math.min(limit, bytes.length); at += 16) {
    const line = bytes.subarray(at, at + 16);
    const text = String.fromCharCode(...line).replace(/[^ -~]/g, ".");
    lines.push(`${at.toString(16).padStart(6, "0")}  ${hex(line).padEnd(47)}  ${text}`);
  }
  return (
    <>
      <pre>{lines.join("\n")}</pre>
      {bytes.length > limit && <button onClick={() => setLimit(4 * limit)}>Show more</button>}
    </>
  );
}

export function BytesView({ title, bytes }: { title: string; bytes: Bytes }): VNode {
  const json = useMemo(() => (typeof bytes === "string" ? parse(bytes) : undefined), [bytes]);
  const raw = useMemo(() => octets(bytes ?? ""), [bytes]);
  const forms = [...(json ? ["Tree"] : []), ...(typeof bytes === "string" ? ["Text"] : []), "Hex"];
  const [form, setForm] = useState(json || readable(bytes) ? forms[0] : "Hex");
  return (
    <section aria-label={title}>
      <div class="bar">
        <h2>{title}</h2>
        <span class="faint grow">{raw.length > 0 && size(raw.length)}</span>
        {raw.length > 0 &&
          forms.map((it) => (
            <button aria-pressed={it === form} onClick={() => setForm(it)}>
              {it}
            </button>
          ))}
      </div>
      <div class="card mono bytes">
        {raw.length === 0 ? (
          <Preview bytes={bytes} />
        ) : form === "Tree" ? (
          <JsonNode value={json} depth={0} />
        ) : form === "Text" && typeof bytes === "string" ? (
          <pre>{bytes}</pre>
        ) : (
          <HexDump bytes={raw} />
        )}
      </div>
    </section>
  );
}

// A table that sorts, and shows a page of rows at a time.

import { count } from "../format";
import { useState, type Children, type VNode } from "../ui";
import { Empty } from "./states";

const PAGE_ROWS = 100;
const NAME_END_CHARS = 8;
const NAMES = new Intl.Collator("en", { numeric: true });

type Sortable = string | number | null | undefined;

export interface Column<T> {
  title: string;
  cell: (row: T) => Children;
  sort?: (row: T) => Sortable;
  class?: "number" | "wide" | "tight" | "prose";
}

export function numbers<T>(
  title: string,
  of: (row: T) => number | null | undefined,
  show: (value: number | null | undefined) => string = count,
): Column<T> {
  return { title, cell: (row) => show(of(row)), sort: of, class: "number" };
}

/** A name that is shortened if it would push other columns out of view. Its end stays, because similar names often differ there. */
export function Name({ text, href }: { text: string; href?: string }): VNode {
  const chars = [...text];
  const Tag = href ? "a" : "span";
  if (chars.length <= 2 * NAME_END_CHARS) return <Tag href={href}>{text}</Tag>;
  return (
    <Tag class="shortened" href={href} title={text} aria-label={href && text}>
      <span>{chars.slice(0, -NAME_END_CHARS).join("")}</span>
      {chars.slice(-NAME_END_CHARS).join("")}
    </Tag>
  );
}

function compare(a: Sortable, b: Sortable): number {
  return typeof a === "string" && typeof b === "string" ? NAMES.compare(a, b) : Number(a ?? -1) - Number(b ?? -1);
}

interface Props<T> {
  name: string;
  rows: T[];
  columns: Column<T>[];
  id: (row: T) => string | number;
  empty: string;
}

export function Table<T>({ name, rows, columns, id, empty }: Props<T>): VNode {
  const [order, setOrder] = useState({ title: "", sign: 1 });
  const [wantedPage, setPage] = useState(0);
  if (rows.length === 0) return <Empty>{empty}</Empty>;
  const by = columns.find((it) => it.title === order.title)?.sort;
  const sorted = by ? rows.toSorted((a, b) => order.sign * compare(by(a), by(b))) : rows;
  const page = Math.min(wantedPage, Math.floor((rows.length - 1) / PAGE_ROWS));
  const [first, end] = [page * PAGE_ROWS, Math.min((page + 1) * PAGE_ROWS, rows.length)];
  const sortBy = ({ title, class: kind }: Column<T>): void => {
    setOrder({ title, sign: title === order.title ? -order.sign : kind === "number" ? -1 : 1 });
    setPage(0);
  };
  const direction = order.sign > 0 ? "ascending" : "descending";
  return (
    <div class="table">
      <table aria-label={name}>
        <thead>
          <tr>
            {columns.map((column) => (
              <th class={column.class} aria-sort={column.title === order.title ? direction : undefined}>
                {column.sort ? (
                  <button type="button" onClick={() => sortBy(column)}>
                    {column.title}
                  </button>
                ) : (
                  column.title
                )}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {sorted.slice(first, end).map((row) => (
            <tr key={id(row)}>
              {columns.map((column) => (
                <td class={column.class}>{column.cell(row)}</td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
      {rows.length > PAGE_ROWS && (
        <div class="bar pages">
          <span class="faint">
            {count(first + 1)} to {count(end)} of {count(rows.length)}
          </span>
          <button type="button" disabled={page === 0} onClick={() => setPage(page - 1)}>
            Previous
          </button>
          <button type="button" disabled={end === rows.length} onClick={() => setPage(page + 1)}>
            Next
          </button>
        </div>
      )}
    </div>
  );
}

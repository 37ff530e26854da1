// Graphs of the history: small ones for tables, and large ones with axes.

import { count } from "../format";
import { times, type Series } from "../history";
import { useEffect, useRef, useState, type VNode } from "../ui";

const SHORT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
/** In pixels. The axes' labels are in the margins. */
const [HEIGHT, TOP, BOTTOM, LEFT, RIGHT_MARGIN, TIME_LABEL_WIDTH] = [170, 12, 144, 48, 30, 90];
const TIME_STEPS = [1, 2, 5, 10, 15, 30, 60, 120, 300, 900, 3600, 21_600];
const SECONDS_MIN = 20;
const SPARK_POINTS = 30;

export function Spark({ values }: { values: Series }): VNode {
  const known = values.slice(-SPARK_POINTS).filter((it) => it !== null);
  const most = Math.max(1, ...known);
  const points = known.map((value, index) => `${(90 * index) / (known.length - 1 || 1)},${19 - (18 * value) / most}`);
  return (
    <svg class="spark" viewBox="0 0 90 20" aria-hidden="true">
      <polyline points={points.join(" ")} />
    </svg>
  );
}

const CLOCK = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const clock = (seconds: number): string => CLOCK.format(1000 * seconds);

/** The multiples of the step in a range, with both its ends. */
function ticks(from: number, to: number, step: number): number[] {
  const first = Math.ceil(from / step);
  return Array.from({ length: Math.floor(to / step) - first + 1 }, (_, index) => (first + index) * step);
}

/** Rounds up to 1, 2 or 5 times a power of ten. */
function roundStep(least: number): number {
  const power = 10 ** Math.floor(Math.log10(least));
  return power * ([1, 2, 5].find((it) => it * power >= least) ?? 10);
}

/** A line and the area below it. Both have a gap where a value is unknown, and a value between two gaps is a dot. */
function Line({ points, marked }: { points: ([number, number] | null)[]; marked: number }): VNode {
  let [line, area] = ["", ""];
  points.forEach((point, index) => {
    if (!point) return;
    const [at, isFirst, isLast] = [point.join(), !points[index - 1], !points[index + 1]];
    line += isFirst ? `M${at}h0` : `L${at}`;
    area += `${isFirst ? `M${point[0]},${BOTTOM}` : ""}L${at}${isLast ? `V${BOTTOM}` : ""}`;
  });
  const mark = points[marked];
  return (
    <>
      <path class="area" d={area} />
      <path class="line" d={line} />
      {mark && <circle cx={mark[0]} cy={mark[1]} r={4} />}
    </>
  );
}

/** The legend has the values under the pointer, or else the newest. A click on a name hides its line. */
export function Graph({ title, lines }: { title: string; lines: Record<string, Series> }): VNode {
  const figure = useRef<HTMLElement>(null);
  const [width, setWidth] = useState(0);
  const [pointer, setPointer] = useState<number>();
  const [hidden, setHidden] = useState<Record<string, boolean>>({});
  useEffect(() => {
    const observer = new ResizeObserver(([entry]) => setWidth(entry?.contentRect.width ?? 0));
    if (figure.current) observer.observe(figure.current);
    return () => observer.disconnect();
  }, []);

  const [all, span] = [Object.entries(lines), Math.max(1, width - LEFT - RIGHT_MARGIN)];
  const end = Math.max(0, ...times);
  const start = Math.min(end - SECONDS_MIN, ...times);
  const most = 1.1 * Math.max(1, ...all.flatMap(([name, values]) => (hidden[name] ? [] : values.map(Number))));
  const x = (at: number): number => LEFT + (span * (at - start)) / (end - start);
  const y = (value: number): number => BOTTOM - ((BOTTOM - TOP) * value) / most;
  const labelSeconds = ((end - start) * TIME_LABEL_WIDTH) / span;
  const columns = ticks(start, end, TIME_STEPS.find((it) => it >= labelSeconds) ?? labelSeconds);
  const rows = ticks(0, most, roundStep(most / 5));
  const vertical = (at: number): string => `M${x(at)},${TOP}V${BOTTOM}`;
  const distances = pointer === undefined ? [] : times.map((at) => Math.abs(x(at) - pointer));
  // Without a pointer it is -1, which `at` takes as the newest.
  const marked = distances.indexOf(Math.min(...distances));
  const time = times.at(marked) ?? end;
  return (
    <figure ref={figure} class="card graph">
      <figcaption>{title}</figcaption>
      <svg
        role="img"
        aria-label={title}
        height={HEIGHT}
        onPointerMove={(event) => setPointer(event.clientX - event.currentTarget.getBoundingClientRect().left)}
        onPointerLeave={() => setPointer(undefined)}
      >
        <path class="grid" d={[...columns.map(vertical), ...rows.map((it) => `M${LEFT},${y(it)}h${span}`)].join("")} />
        {columns.map((at) => (
          <text class="time" x={x(at)} y={BOTTOM + 18}>
            {clock(at)}
          </text>
        ))}
        {rows.map((value) => (
          <text class="value" x={LEFT - 8} y={y(value) + 4}>
            {SHORT.format(value)}
          </text>
        ))}
        {marked >= 0 && <path class="cursor" d={vertical(time)} />}
        {all.map(([name, values], number) => (
          <g class={`series-${number}`}>
            {!hidden[name] && (
              <Line
                points={times.map((at, it) => (values[it] == null ? null : [x(at), y(values[it])]))}
                marked={marked}
              />
            )}
          </g>
        ))}
      </svg>
      <div class="bar legend">
        <span class="faint">{clock(time)}</span>
        {all.map(([name, values], number) => (
          <button
            class={`series-${number}`}
            aria-pressed={!hidden[name]}
            onClick={() => setHidden({ ...hidden, [name]: !hidden[name] })}
          >
            {name}: {count(values.at(marked))}
          </button>
        ))}
      </div>
    </figure>
  );
}

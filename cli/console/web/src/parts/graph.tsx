// Graphs of the history: small ones for tables, and large ones with axes.

import type { VNode } from "preact";
import { useEffect, useRef } from "preact/hooks";
import uPlot from "uplot";
import { count } from "../format";
import { times, type Series } from "../history";

/** Each is readable in both themes. */
const COLOURS = ["#3d7be8", "#d9822b"];
const AXIS: uPlot.Axis = { stroke: "#7d8590", grid: { stroke: "#7d859030", width: 1 }, ticks: { show: false } };
const SHORT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const HEIGHT = 170;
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

export function Graph({ title, lines }: { title: string; lines: Record<string, Series> }): VNode {
  const [box, plot] = [useRef<HTMLDivElement>(null), useRef<uPlot>(null)];
  useEffect(() => {
    const element = box.current;
    if (!element) return;
    const series = Object.keys(lines).map((label, index): uPlot.Series => ({
      label,
      stroke: COLOURS[index],
      fill: `${COLOURS[index]}18`,
      width: 2,
      points: { show: false },
      value: (_, value) => count(value),
    }));
    const clock = (seconds: number | null): string =>
      seconds === null ? "–" : new Date(1000 * seconds).toLocaleTimeString("en-GB");
    const options: uPlot.Options = {
      width: element.clientWidth,
      height: HEIGHT,
      series: [{ value: (_, at) => clock(at) }, ...series],
      axes: [
        {
          ...AXIS,
          space: 90,
          size: 28,
          incrs: [1, 2, 5, 10, 15, 30, 60, 300, 900, 3600, 21_600],
          values: (_, at) => at.map(clock),
        },
        { ...AXIS, values: (_, values) => values.map((it) => SHORT.format(it)) },
      ],
      scales: {
        x: { range: () => [Math.min(times[0] ?? 0, (times.at(-1) ?? 0) - 20), times.at(-1) ?? 0] },
        y: { range: (_, __, most) => [0, Math.max(1, 1.1 * most)] },
      },
      cursor: { drag: { x: false }, y: false },
    };
    const made = (plot.current = new uPlot(options, [[]], element));
    const observer = new ResizeObserver(() => made.setSize({ width: element.clientWidth, height: HEIGHT }));
    observer.observe(element);
    return () => {
      observer.disconnect();
      made.destroy();
    };
  }, []);
  useEffect(() => plot.current?.setData([[...times], ...Object.values(lines).map((it) => [...it])]));
  return (
    <figure class="card">
      <figcaption>{title}</figcaption>
      <div ref={box} role="img" aria-label={title} />
    </figure>
  );
}

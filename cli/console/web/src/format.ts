// Figures for people. What is not known is a dash.

import type { Bytes } from "./shapes";

type Figure = number | null | undefined;

const UNKNOWN = "–";
const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });

export function count(value: Figure): string {
  return value == null ? UNKNOWN : WHOLE.format(value || 0);
}

export function counted(value: number, noun: string): string {
  return `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
}

export function rate(value: Figure): string {
  if (value == null) return UNKNOWN;
  return `${value > 0 && value < 10 ? value.toFixed(1) : count(value)}/s`;
}

export function size(bytes: Figure): string {
  if (bytes == null) return UNKNOWN;
  const power = Math.min(4, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  return `${(bytes / 1024 ** power).toFixed(power && 1)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

export function duration(ms: Figure): string {
  if (ms == null) return UNKNOWN;
  const seconds = Math.round(ms / 1000);
  if (seconds < 100) return `${seconds} s`;
  if (seconds < 6000) return `${Math.round(seconds / 60)} min`;
  return seconds < 172_800 ? `${(seconds / 3600).toFixed(1)} h` : `${count(seconds / 86_400)} days`;
}

/** In UTC. A producer can give a record any number. */
export function time(ms: number): string {
  const date = new Date(ms);
  return Number.isNaN(date.getTime()) ? String(ms) : date.toISOString();
}

/** Undoes the thousands separators of `count`. Other commas stay, so that `1,5` is refused and not read as 15. */
export function ungrouped(text: string): string {
  return text.replace(/^[+-]?[1-9]\d{0,2}(,\d{3})+(?![\d,])/, (it) => it.replaceAll(",", ""));
}

/** An offset or a time as the pages show it, in the form that the server reads. */
export function position(text: string): string {
  return ungrouped(text.trim()).replace(/^\d{4}-/, "@$&");
}

export function octets(bytes: NonNullable<Bytes>): Uint8Array {
  if (typeof bytes === "string") return new TextEncoder().encode(bytes);
  return Uint8Array.from(atob(bytes.base64), (char) => char.charCodeAt(0));
}

export function hex(bytes: Uint8Array): string {
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join(" ");
}

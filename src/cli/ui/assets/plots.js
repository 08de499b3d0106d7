// Turns the members' counters into plots of the last minutes.

import { el } from "./dom.js";

const WINDOW_MS = 300_000;
const MIN_WINDOW_MS = 30_000;
// Samples that are further apart leave a gap, because a line would invent what happened between them.
const MAX_INTERVAL_MS = 10_000;
const WIDTH = 300;
const HEIGHT = 60;

const number = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 }).format;
const rate = (value) => `${number(value)}/s`;
const duration = (seconds) => (seconds < 1 ? `${number(seconds * 1000)} ms` : `${number(seconds)} s`);

let last = null;
let points = [];

export function addSample(page) {
  if (last?.name !== page.name || page.at < last.at) [last, points] = [page, []];
  const interval = page.at - last.at;
  if (interval === 0) return;
  // The counters of a member that has restarted begin again.
  const pairs = page.members
    .map((now) => [last.members.find((it) => it.node === now.node && it.id === now.id), now])
    .filter(([old, now]) => old && now.fsync["+Inf"] >= old.fsync["+Inf"] && now.requests >= old.requests);
  const point = { at: page.at };
  if (pairs.length > 0 && interval <= MAX_INTERVAL_MS) {
    const added = pairs.reduce((sum, [old, now]) => sum + now.requests - old.requests, 0);
    if (pairs.every(([old]) => old.requests !== null)) point.requests = (added * 1000) / interval;
    for (const name of ["latency", "fsync"]) {
      const values = pairs.map(([old, now]) => p99(old[name], now[name])).filter((it) => it != null);
      if (values.length > 0) point[name] = Math.max(...values);
    }
  }
  points = [...points, point].filter((it) => page.at - it.at <= WINDOW_MS);
  last = page;
}

// Interpolates within a bucket, like `histogram_quantile` of Prometheus.
function p99(old, now) {
  const added = (bound) => now[bound] - (old[bound] ?? 0);
  const rank = 0.99 * added("+Inf");
  if (!(rank > 0)) return null;
  let [lower, below] = [0, 0];
  for (const bound of Object.keys(now).filter(isFinite).sort((a, b) => a - b)) {
    if (added(bound) >= rank) return lower + ((bound - lower) * (rank - below)) / (added(bound) - below);
    [lower, below] = [Number(bound), added(bound)];
  }
  return lower;
}

function plot(title, name, format, whyEmpty) {
  const values = points.map((it) => it[name]).filter((it) => it != null);
  const peak = Math.max(0, ...values);
  const span = Math.max(MIN_WINDOW_MS, last.at - (points[0]?.at ?? last.at));
  const line = points.map((it, index) => {
    if (it[name] == null) return "";
    const x = WIDTH * (1 - (last.at - it.at) / span);
    const y = HEIGHT * (1 - it[name] / (peak || 1));
    // A segment without length draws a single sample as a dot.
    return `${points[index - 1]?.[name] == null ? "M" : "L"}${x.toFixed(1)} ${y.toFixed(1)}h0`;
  });
  const now = points.at(-1)?.[name];
  return el(
    "figure.card",
    { id: name },
    el("figcaption", el("h2", title), el("b", now == null ? "–" : format(now))),
    el(
      "svg",
      { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": true },
      el("path", { d: line.join("") }),
    ),
    el("small", values.length > 0 ? `Peak ${format(peak)} in the last ${Math.round(span / 1000)} s` : whyEmpty),
  );
}

export function plots() {
  const read = last.members.filter((it) => "+Inf" in it.fsync);
  const unless = (why) => (read.length === 0 ? "No member's metrics have been read yet" : why);
  const isTimed = read.some((it) => it.quorateVersion || "+Inf" in it.latency);
  return [
    plot("Requests", "requests", rate, unless("None counted yet")),
    plot("Latency, worst p99", "latency", duration, unless(isTimed ? "No request yet" : "etcd needs metrics: extensive")),
    plot("Fsync, worst p99", "fsync", duration, unless("No write yet")),
  ];
}

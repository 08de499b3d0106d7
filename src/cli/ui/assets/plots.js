// Turns the members' counters into plots of the last minutes, with a line for each member.

import { el } from "./dom.js";

// The time axis grows in steps, so that its labels are round.
const SPANS_MS = [30_000, 60_000, 120_000, 180_000, 240_000, 300_000];
// Samples that are further apart leave a gap, because a line would invent what happened between them.
const MAX_INTERVAL_MS = 10_000;
const WIDTH = 300;
const HEIGHT = 100;
// `style.css` has this many of each. Lines differ in both, so that colour is never the only sign.
const COLOURS = 7;
const DASHES = 3;

const number = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 }).format;
const rate = (value) => `${number(value)}/s`;
const duration = (seconds) => (seconds < 1 ? `${number(seconds * 1000)} ms` : `${number(seconds)} s`);
const ago = (ms) => (ms % 60_000 ? `−${ms / 1000} s` : `−${ms / 60_000} min`);
const sum = (values) => values.reduce((a, b) => a + b);
const worst = (values) => Math.max(...values);

let last = null;
// Each has its time, and the values of the members by their nodes.
let points = [];
// The nodes in the order of their appearance, so that each keeps its colour while others come and go.
let nodes = new Set();

export function addSample(page) {
  if (last?.name !== page.name || page.at < last.at) [last, points, nodes] = [page, [], new Set()];
  for (const it of page.members) nodes.add(it.node);
  const interval = page.at - last.at;
  if (interval === 0) return;
  const values = new Map();
  for (const now of interval <= MAX_INTERVAL_MS ? page.members : []) {
    const old = last.members.find((it) => it.node === now.node && it.id === now.id);
    // The counters of a member that has restarted begin again.
    if (!(old && now.fsync["+Inf"] >= old.fsync["+Inf"] && now.requests >= old.requests)) continue;
    values.set(now.node, {
      requests: old.requests === null ? null : ((now.requests - old.requests) * 1000) / interval,
      latency: p99(old.latency, now.latency),
      fsync: p99(old.fsync, now.fsync),
    });
  }
  points = [...points, { at: page.at, values }].filter((it) => page.at - it.at <= SPANS_MS.at(-1));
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

// The end of an axis that reaches `peak`, and whose half is round too.
function roundUp(peak) {
  const unit = 10 ** Math.floor(Math.log10(peak));
  return unit * ([1, 1.5, 2, 3, 4, 6, 8].find((it) => it * unit >= peak) ?? 10);
}

// One line for each node that the cluster has, or that still has a value in the plot.
function lines(name) {
  const all = [...nodes].map((node, index) => ({
    node,
    look: `line.colour${index % COLOURS}.dash${index % DASHES}`,
    values: points.map((it) => it.values.get(node)?.[name]),
  }));
  return all.filter(({ node, values }) => last.members.some((it) => it.node === node) || values.some((it) => it != null));
}

function chart(all, format, top, span) {
  const path = (values) =>
    values.map((value, index) => {
      if (value == null) return "";
      const x = WIDTH * (1 - (last.at - points[index].at) / span);
      const y = HEIGHT * (1 - value / top);
      // A segment without length draws a single sample as a dot.
      return `${values[index - 1] == null ? "M" : "L"}${x.toFixed(1)} ${y.toFixed(1)}h0`;
    });
  // The labels are outside of the picture, which is stretched to the card and would distort them.
  const axis = (name, labels) => el(`div.${name}`, labels.map((it) => el("span", it)));
  return el(
    "div.chart",
    { "aria-hidden": true },
    axis("y-axis", [top, top / 2, 0].map(format)),
    el(
      "svg",
      { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none" },
      el("path.grid", { d: [0, 0.5, 1].map((it) => `M0 ${it * HEIGHT}h${WIDTH}M${it * WIDTH} 0v${HEIGHT}`).join("") }),
      all.map((it) => el(`path.${it.look}`, { d: path(it.values).join("") })),
    ),
    axis("x-axis", [ago(span), ago(span / 2), "now"]),
  );
}

// `combine` makes the cluster's value of those of its members. `leastTop` keeps the axis of an idle cluster readable.
function plot({ title, name, format, combine, label, leastTop, whyEmpty }) {
  const all = lines(name);
  const values = all.flatMap((it) => it.values).filter((it) => it != null);
  const peak = Math.max(0, ...values);
  const covered = last.at - (points[0]?.at ?? last.at);
  const newest = all.map((it) => it.values.at(-1)).filter((it) => it != null);
  const key = ({ node, look, values }) =>
    el(
      "li",
      el("svg", { viewBox: "0 0 24 8", "aria-hidden": true }, el(`path.${look}`, { d: "M1 4h22" })),
      node,
      el("span.quiet", values.at(-1) == null ? "–" : format(values.at(-1))),
    );
  return el(
    "figure.card",
    { id: name },
    el("figcaption", el("h2", title), newest.length > 0 && el("span", el("b", format(combine(newest))), ` ${label}`)),
    chart(all, format, roundUp(Math.max(peak, leastTop)), SPANS_MS.find((it) => it >= covered)),
    el("ul.legend", all.map(key)),
    el("small", values.length > 0 ? `Peak ${format(peak)} in the last ${Math.round(covered / 1000)} s` : whyEmpty),
  );
}

export function plots() {
  const read = last.members.filter((it) => "+Inf" in it.fsync);
  const unless = (why) => (read.length === 0 ? "No member's metrics have been read yet" : why);
  const isTimed = read.some((it) => it.quorateVersion || "+Inf" in it.latency);
  const counted = { format: rate, combine: sum, label: "in all", leastTop: 2 };
  const timed = { format: duration, combine: worst, label: "at worst", leastTop: 0.001 };
  return [
    plot({ ...counted, title: "Requests", name: "requests", whyEmpty: unless("None counted yet") }),
    plot({ ...timed, title: "Latency, p99", name: "latency", whyEmpty: unless(isTimed ? "No request yet" : "etcd needs metrics: extensive") }),
    plot({ ...timed, title: "Fsync, p99", name: "fsync", whyEmpty: unless("No write yet") }),
  ];
}

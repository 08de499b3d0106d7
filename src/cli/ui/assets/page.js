// Asks for the state of a cluster again and again, and shows it. `../page.rs` defines the data.

import { el, update } from "./dom.js";
import { addSample, plots } from "./plots.js";

const CLUSTER_PAUSE_MS = 1000;
const LIST_PAUSE_MS = 5000;
const STALE_AFTER_MS = 10_000;
// After each change, a reconciler that works is behind for a moment too.
const REPORT_DELAY_MS = 5000;
const REQUEST_TIMEOUT_MS = 20_000;

// Each state has a word and a tone, so that colour is never the only sign.
const STATES = {
  "no-quorum": ["No quorum", "bad"],
  degraded: ["Needs you", "warn"],
  working: ["Working", "busy"],
  healthy: ["Healthy", "good"],
  stopped: ["Stopped", "off"],
  Healthy: ["Healthy", "good"],
  DataGone: ["Data gone", "bad"],
  NoLeader: ["No leader", "warn"],
  Stalled: ["Stalled", "bad"],
  Silent: ["No answer", "bad"],
  Starting: ["Starting", "busy"],
  Stopped: ["Stopped", "bad"],
};
const state = (health) => STATES[health] ?? ["Unknown", "off"];
function clusterState({ health, attention: [worst] }) {
  if (!worst || ["no-quorum", "stopped"].includes(health)) return state(health);
  return worst.isCritical ? ["Failing", "bad"] : state("degraded");
}
const badge = ([word, tone]) => el(`span.badge.${tone}`, word);

const main = document.querySelector("main");
// What was last read, when, and why the last attempt has failed.
let shown = {};
let copied = null;
let polling = new AbortController();

function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(bytes || 1) / 10));
  return `${Number((bytes / 1024 ** power).toFixed(1))} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

function relative(time) {
  const seconds = (new Date(time) - shown.data.at) / 1000;
  if (Number.isNaN(seconds)) return time;
  const units = Object.entries({ day: 86400, hour: 3600, minute: 60 });
  const [unit, length] = units.find((it) => Math.abs(seconds) >= 2 * it[1]) ?? ["second", 1];
  return new Intl.RelativeTimeFormat("en").format(Math.trunc(seconds / length), unit);
}

// Times are in UTC, like those of logs and of `--at`.
const moment = (time) => time && [relative(time), el("small", `${time.slice(0, 19)}Z`)];
const prose = (text) => text.split(/`([^`]+)`/).map((part, index) => (index % 2 ? el("code", part) : part));
const words = (name = "Unknown") => name.replace(/(?<=.)[A-Z]/g, (it) => ` ${it.toLowerCase()}`).replace(/ ca$/, " CA");
const quiet = (text) => el("p.quiet", prose(text));
const card = (id, title, ...content) => el("section.card", { id }, el("h2", title), content);
const facts = (pairs) =>
  el("dl", Object.entries(pairs).map(([name, value]) => value && [el("dt", name), el("dd", value)]));
const command = (text) =>
  el("div.command", el("code", text), el("button", { "aria-live": "polite" }, text === copied ? "Copied" : "Copy"));

function table(names, rows) {
  const cell = (it, index) => (index ? el("td", { "data-label": names[index] }, it ?? "–") : el("th", { scope: "row" }, it));
  return el(
    "table",
    el("thead", el("tr", names.map((it) => el("th", { scope: "col" }, it)))),
    el("tbody", rows.map((row) => el("tr", row.map(cell)))),
  );
}

function survival({ tolerance, health }) {
  if (tolerance === null) return { "no-quorum": "Clients wait or fail", stopped: "No member runs" }[health] ?? "Not serving yet";
  if (tolerance === 0) return "Survives no further failure";
  return `Survives ${tolerance} more ${tolerance === 1 ? "failure" : "failures"}`;
}

const problem = (it) =>
  el(
    `section.card.problem.${it.isCritical ? "bad" : "warn"}`,
    el("h2", it.title),
    // A message has its cause first, and then one clause for each remedy.
    el("p", it.text.split(/(?<=;) /).map((clause) => [prose(clause), el("br")])),
    it.commands.map(command),
    el("small", "In the manual: ", el("code", it.manual)),
  );

function members(page) {
  const newest = Math.max(...page.members.map((it) => it.appliedIndex ?? 0));
  const lag = (count) => `${count.toLocaleString("en")} ${count === 1 ? "entry" : "entries"}`;
  const usage = ({ bytesInUse: used, quotaBytes: quota }) => [
    size(used),
    quota > 0 && [` of ${size(quota)}`, el("meter", { value: used / quota, low: 0.8, high: 0.95, optimum: 0, "aria-label": "Quota in use" })],
  ];
  return table(
    ["Node", "Health", "Role", "Version", "Lag", "Size and quota"],
    page.members.map((it) => [
      [it.node, el("small", it.machine ? `${it.location} on ${it.machine}` : it.location)],
      [badge(state(it.health)), el("small", it.note)],
      [it.isLeader ? el("b", "Leader") : ({ voter: "Voter", learner: "Learner" }[it.role] ?? "–"), el("small", it.id)],
      it.quorateVersion ? [`Quorate ${it.quorateVersion}`, el("small", `API ${it.version}`)] : it.version && `API ${it.version}`,
      it.appliedIndex === null ? null : lag(newest - it.appliedIndex),
      it.bytesInUse === null ? null : usage(it),
    ]),
  );
}

function work({ step, why, plan, attention }) {
  if (!step) return quiet(attention.length > 0 ? "No step is planned." : "Nothing. The cluster is as its spec says.");
  return [
    el("p.step", prose(step)),
    why && quiet(`Why: ${why}.`),
    plan.length > 0 && [el("h2", "Then"), el("ol", plan.map((it) => el("li", it)))],
  ];
}

function pastSteps(steps) {
  if (steps.length === 0) return quiet("None is known.");
  const item = (it) => {
    const datetime = new Date(it.at).toJSON();
    // The remedies of a past problem would only push other steps out of sight.
    const text = it.isWarning ? [el("b.warn", "Warning: "), prose(it.text.split("; ")[0])] : it.text;
    return el("li", el("time", { datetime, title: datetime }, relative(it.at)), el("span", { title: it.text }, text));
  };
  return el("ul", { tabindex: 0, "aria-label": "Past steps, newest first" }, steps.map(item).reverse());
}

function backups({ backup, backupCommand }) {
  if (!backup) return quiet("None are taken. `spec.backup` turns them on.");
  const event = (it) => it && [relative(it.time), el("small", it.summary)];
  return [
    facts({
      State: badge(backup.problem ? ["Failing", "bad"] : backup.ready ? ["Up to date", "good"] : ["Starting", "busy"]),
      "Restorable until": moment(backup.restorableUntil) ?? "Nothing is known to be restorable",
      "Last full backup": event(backup.lastFull) ?? "None",
      "Last drill": event(backup.lastDrill) ?? "None",
      "Last gap": event(backup.lastGap),
    }),
    backupCommand && command(backupCommand),
  ];
}

function certificates({ tls, auth }) {
  if (!tls) return quiet("The cluster speaks plain text. `spec.tls` turns TLS on.");
  return facts({
    State: badge(tls.problem ? ["Needs you", "warn"] : [words(tls.phase), tls.phase === "Settled" ? "good" : "busy"]),
    "First expiry": moment(tls.nextExpiry),
    "TLS for peers": tls.stage.peer,
    "TLS for clients": tls.stage.client,
    "CA fingerprint": tls.ca?.slice(0, 12),
    "Plain text from": tls.plainTextClients?.join(", "),
    Authentication: auth && (auth.enabled ? "Enabled" : "Disabled"),
  });
}

const standby = ({ phase, problem, source, lagMillis, completeUntil, lastComparison: compared }) =>
  facts({
    State: badge([words(phase), problem ? "warn" : "busy"]),
    Source: source,
    Lag: lagMillis != null && `${lagMillis.toLocaleString("en")} ms`,
    "Complete until": moment(completeUntil),
    Hashes: compared && [compared.equal ? "Equal" : "Different", el("small", `${relative(compared.time)}, at revision ${compared.revision}`)],
  });

function summary(page) {
  const isFailing = page.tolerance !== null && page.attention[0]?.isCritical;
  return el(
    "section.summary",
    el("h1", { "aria-live": "polite" }, badge(clusterState(page)), " ", isFailing ? "Clients are affected" : survival(page)),
    page.health !== "no-quorum" && quiet(isFailing ? `The quorum ${survival(page).toLowerCase()}.` : page.sentence),
    page.placement && el("p", el("b.warn", "Warning: "), page.placement),
  );
}

const cluster = (page) => [
  summary(page),
  el("div.stack", { id: "attention" }, page.attention.map(problem)),
  card("members", "Members", members(page)),
  el("div.columns", card("work", page.isPaused ? "Held back by the pause" : "Under way", work(page)), card("past", "Past steps", pastSteps(page.pastSteps))),
  el("div.columns", plots()),
  el(
    "div.columns",
    card("backups", "Backups", backups(page)),
    card("certificates", "Certificates", certificates(page)),
    page.standby && card("standby", "Standby", standby(page.standby)),
  ),
  page.unread.length > 0 && card("unread", "Could not be read", page.unread.map(quiet)),
];

function list(pages) {
  if (pages.length === 0) return quiet("There is no cluster that you may read. Check `-n` and the context of kubectl.");
  const urgency = (page) => ["bad", "warn", "busy", "off", "good"].indexOf(clusterState(page)[1]);
  pages.sort((a, b) => urgency(a) - urgency(b) || a.name.localeCompare(b.name));
  const row = (it) => [
    el("a", { href: `#${it.name}` }, it.name),
    [badge(clusterState(it)), it.stale && el("small", `Stale: ${it.stale}`)],
    survival(it),
    it.attention[0]?.title ?? it.step,
  ];
  return el("section.card", { id: "clusters" }, el("h1", "Clusters"), table(["Cluster", "Health", "Quorum", "Now"], pages.map(row)));
}

function showAge() {
  const { data, readAt, currentAt = 0, failure } = shown;
  const isOld = data && (failure || Date.now() - readAt > STALE_AFTER_MS);
  const why = failure ?? (isOld ? "no newer answer has come" : readAt - currentAt > REPORT_DELAY_MS && data.stale);
  const name = location.hash.slice(1);
  const word = why ? "Stale" : data?.members && clusterState(data)[0];
  document.title = [word, name, "Quorate"].filter(Boolean).join(" · ");
  main.classList.toggle("stale", Boolean(why));
  update(document.querySelector("#name"), name && ` / ${name}`);
  update(document.querySelector("#stale"), why && prose(`${data ? "This page is stale" : "Nothing can be shown"}: ${why}.`));
  update(document.querySelector("#age"), isOld ? `Read ${Math.round((Date.now() - readAt) / 1000)} s ago` : !why && data && "Live · read-only");
}

function show() {
  update(main, shown.data && (Array.isArray(shown.data) ? list(shown.data) : cluster(shown.data)));
  showAge();
}

async function read(name) {
  try {
    const response = await fetch(`clusters/${name}`, { signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
    if (!response.ok) return { ...shown, failure: (await response.text()).trim() };
    const data = await response.json();
    return { data, readAt: Date.now(), currentAt: data.stale ? shown.currentAt : Date.now() };
  } catch {
    return { ...shown, failure: "`quorate ui` does not answer; the page goes on once it runs again" };
  }
}

async function poll(skipsListOfOne) {
  polling.abort();
  const { signal } = (polling = new AbortController());
  const name = location.hash.slice(1);
  shown = {};
  while (!signal.aborted) {
    const result = await read(name);
    if (signal.aborted) return;
    if (skipsListOfOne && !shown.data && result.data?.length === 1) return location.replace(`#${result.data[0].name}`);
    shown = result;
    if (shown.data?.members) addSample(shown.data);
    show();
    await new Promise((resolve) => setTimeout(resolve, name ? CLUSTER_PAUSE_MS : LIST_PAUSE_MS));
  }
}

main.addEventListener("click", async ({ target }) => {
  if (!target.matches(".command button")) return;
  const code = target.previousSibling;
  // The selection is the way to copy if the browser refuses the clipboard.
  await navigator.clipboard.writeText(code.textContent).then(
    () => (copied = code.textContent),
    () => getSelection().selectAllChildren(code),
  );
  show();
  setTimeout(() => (copied = null), 2000);
});
addEventListener("hashchange", () => {
  main.focus({ preventScroll: true });
  poll(false);
});
setInterval(showAge, 1000);
poll(true);

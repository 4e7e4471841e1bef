"""The page's style sheet and script. Both are inline, and the content security policy allows them by their hashes."""

STYLE = """
:root {
  color-scheme: light dark;
  --page: #f5f6f8; --box: #fff; --line: #e0e3e8; --text: #1c2330; --muted: #626c7c;
  --link: #1d5cc8; --good: #14703a; --warning: #8a5a00; --bad: #b8232c;
}
@media (prefers-color-scheme: dark) {
  :root {
    --page: #11151b; --box: #1a2029; --line: #2e3642; --text: #e2e7ee; --muted: #98a3b3;
    --link: #7fb0ff; --good: #62d08b; --warning: #e9b950; --bad: #ff8b8b;
  }
}
* { box-sizing: border-box; }
body {
  margin: 0; background: var(--page); color: var(--text);
  font: 13px/1.5 "Segoe UI", "Helvetica Neue", "Noto Sans", "DejaVu Sans", sans-serif;
}
header, main, #offline { padding: 10px max(20px, 50% - 680px); }
header { display: flex; gap: 12px; align-items: baseline; background: var(--box); box-shadow: 0 1px var(--line); }
header a { font-size: 17px; font-weight: 700; }
input {
  width: 240px; min-width: 0; margin-left: auto; padding: 5px 10px; font: inherit;
  background: var(--page); border: 1px solid var(--line); border-radius: 6px;
}
main { overflow-wrap: anywhere; }
a { color: var(--link); text-decoration: none; }
/* A name keeps its own direction, and does not reorder the text around it. */
a { unicode-bidi: plaintext; }
a:hover { text-decoration: underline; }
h1, h2, h3, .summary { display: flex; flex-wrap: wrap; gap: 0 8px; align-items: center; }
h1 { margin: 4px 0 0; font-size: 20px; }
h2 { margin: 0 0 6px; font-size: 15px; }
h3 { margin: 12px 0 4px; font-size: 13px; }
h2 a, h3 a { margin-left: auto; font-size: 13px; font-weight: 400; }
p { margin: 4px 0; }
:is(p, pre, dl):empty { display: none; }
section {
  margin-top: 12px; padding: 12px 16px; overflow: auto;
  background: var(--box); border: 1px solid var(--line); border-radius: 8px;
}
table { width: 100%; border-collapse: collapse; }
th { color: var(--muted); font-weight: 400; text-align: left; }
th, td { padding: 4px 6px; }
td { border-top: 1px solid var(--line); }
dl { display: grid; grid-template-columns: fit-content(40%) 1fr; gap: 2px 16px; margin: 4px 0; }
dt, .muted { color: var(--muted); font-weight: 400; }
dd { margin: 0; }
pre, .frame dl { font: 12px/1.5 ui-monospace, "DejaVu Sans Mono", monospace; white-space: pre-wrap; }
pre { margin: 4px 0; padding: 6px 10px; background: var(--page); border-radius: 6px; }
.clipped { display: -webkit-box; -webkit-box-orient: vertical; -webkit-line-clamp: 2; overflow: hidden; }
h2 .clipped { flex: 1; }
h1 bdi, #warnings { max-height: 120px; overflow: auto; }
#actors .clipped, #pooled-actors .clipped { white-space: pre-line; }
#warnings { margin: 6px 0 0; }
#warnings dt { color: inherit; }
#tally .badge { margin-right: 4px; }
.summary { column-gap: 20px; }
.empty { padding: 40px 0; color: var(--muted); text-align: center; }
.frame { margin-top: 8px; padding-left: 10px; border-left: 2px solid var(--line); }
.badge, .problem { background: color-mix(in srgb, currentColor 11%, var(--box)); }
.badge { display: inline-block; padding: 0 8px; border-radius: 10px; font-size: 12px; font-weight: 400; }
.problem { padding: 6px 12px; border-radius: 6px; }
.good, .finished { color: var(--good); }
.bad, .failed, .problem { color: var(--bad); }
.warning, .cancelling { color: var(--warning); }
.waiting { color: var(--link); }
.open { background: color-mix(in srgb, var(--link) 10%, var(--box)); }
.calls td:first-child, #nodes td:first-child { width: 28%; }
.calls td:last-child { width: 90px; text-align: right; }
#actors table, #pooled-actors table, #calls table, #recent-failovers table { table-layout: fixed; }
:is(#actors, #pooled-actors) th:is(:nth-child(1), :nth-child(2)) { width: 14%; }
:is(#actors, #pooled-actors) th:nth-child(3) { width: 13%; }
:is(#actors, #pooled-actors) th:nth-child(n + 5) { width: 11%; }
:is(#actors, #pooled-actors) tr > :nth-child(n + 5) { text-align: right; }
#nodes .badge { margin: 2px 4px 2px 0; }
#offline { position: sticky; top: 0; z-index: 1; margin: 0; border-radius: 0; }
#offline:not([hidden]) + main, .stale { opacity: .55; filter: grayscale(1); }
.columns { display: grid; grid-template-columns: minmax(0, 1fr); gap: 0 12px; align-items: start; }
#call { order: -1; }
@media (min-width: 860px) {
  .columns { grid-template-columns: minmax(0, 4fr) minmax(0, 3fr); }
  #call { order: 0; position: sticky; top: 12px; max-height: calc(100vh - 24px); }
}
"""

SCRIPT = """
const REFRESH_MS = 2000, STALE_MS = 6000, TIMEOUT_MS = 8000;
const filter = document.getElementById("find"), offline = document.getElementById("offline");
let timer, staleTimer, latestRequest, updated;

function markStale(problem) {
  clearTimeout(staleTimer);
  offline.hidden = false;
  offline.textContent = `Stale since ${updated.toLocaleTimeString()}: ${problem}`;
}

// The page turns grey by itself, so that neither a hanging server nor a tab that was hidden leaves it green.
function markFresh() {
  updated = new Date();
  offline.hidden = true;
  offline.textContent = "";
  clearTimeout(staleTimer);
  staleTimer = setTimeout(markStale, STALE_MS, "waiting for rayrdma ui");
}

// Replace only what has changed, so that the selection, the focus and the scroll position survive a refresh.
function patch(old, fresh) {
  if (!old.cloneNode().isEqualNode(fresh.cloneNode())) return old.replaceWith(fresh);
  const before = [...old.childNodes], after = [...fresh.childNodes];
  after.forEach((child, index) => before[index] ? patch(before[index], child) : old.append(child));
  before.slice(after.length).forEach((child) => child.remove());
}

async function refresh() {
  clearTimeout(timer);
  latestRequest?.abort();
  const request = latestRequest = new AbortController();
  timer = setTimeout(() => request.abort(), TIMEOUT_MS);
  let page, problem = "rayrdma ui does not respond";
  try {
    const response = await fetch(location.href, { signal: request.signal });
    const text = await response.text();
    if (response.ok) page = new DOMParser().parseFromString(text, "text/html");
    else problem = text;
  } catch {
    // The banner below reports it.
  }
  if (request !== latestRequest) return;
  if (page) {
    patch(document.querySelector("main"), page.querySelector("main"));
    markFresh();
  } else markStale(problem);
  clearTimeout(timer);
  // A hidden tab puts no load on the actors.
  if (!document.hidden) timer = setTimeout(refresh, REFRESH_MS);
}

const parameter = (url, name) => new URL(url).searchParams.get(name) ?? "";

function showLocation() {
  filter.value = parameter(location, "find");
  refresh();
}

document.addEventListener("click", (event) => {
  const link = event.target.closest("a");
  if (!link || event.ctrlKey || event.metaKey || event.shiftKey) return;
  event.preventDefault();
  if (parameter(link.href, "actor") !== parameter(location, "actor")) scrollTo(0, 0);
  history.pushState(null, "", link.href);
  showLocation();
});
filter.addEventListener("input", () => {
  const url = new URL(location);
  url.searchParams.set("find", filter.value);
  history.replaceState(null, "", url);
  refresh();
});
addEventListener("popstate", showLocation);
document.addEventListener("visibilitychange", () => document.hidden || refresh());
markFresh();
timer = setTimeout(refresh, REFRESH_MS);
"""

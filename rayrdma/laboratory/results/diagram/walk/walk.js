// Moves through the steps that steps.py computed. No script runs protocol code, or inserts a run's data as HTML.

const MAX_SENTENCES = 12;
const MAX_LISTED_LANDMARKS = 300; // in each group; the search finds the others
const LISTED_CAUSES = 7;
const STEP_FRAGMENT = /^#step=(\d+)$/;

const walk = JSON.parse($("walk-data").textContent);
const events = new Events(walk);
const view = new View(document.querySelector(".spacetime"), $("controls"));
const last = walk.steps.length - 1;
const isAlone = window.top === window.self; // and not in an iframe of the manual

let now = last;
let current; // the position of the event in focus; undefined in a step without events
let filter = {}; // either empty, or has a `party`, or has the `past` of an event, its `chain` and that chain's `arrivals`

const headline = (step) => (step ? walk.steps[step].told[0] : "The start of the diagram.");

// Go to a step, and to the event at `position` in it. Scroll to that event unless `follow` is false.
function go(step, position, follow = true) {
  now = Math.max(0, Math.min(last, step));
  const { told, place } = walk.steps[now];
  const isViolation = position === undefined && now === walk.landmarks[walk.violation]?.step;
  current = isViolation ? walk.violation : (position ?? events.positionsOf(now)[0]);
  const landmark = (isViolation || position !== undefined) && walk.landmarks[current];
  const sentence = landmark ? landmark.told : headline(now);
  $("present").textContent = current === walk.violation ? `The violation first shows here: ${sentence}` : sentence;
  $("present").classList.toggle("violating", current === walk.violation);
  const more = told.length > MAX_SENTENCES ? [`And ${told.length - MAX_SENTENCES} more`] : [];
  $("doing").textContent = [...told.slice(0, MAX_SENTENCES), ...more].map((each) => `${each}.`).join(" ");
  $("slider").value = $("number").value = now;
  $("landmarks").value = landmark ? current : "";
  for (const id of ["to-start", "back"]) allow(id, neighbour(now, -1) !== now);
  for (const id of ["forward", "to-end"]) allow(id, neighbour(now, 1) !== now);
  allow("to-cause", Boolean(causeOfCurrent()));
  showChain();
  showParties(filter.party ?? events.partyOf(current));
  showChoice();
  const at = landmark ? landmark.place : place;
  if (follow && (at || !now)) view.reveal(at ?? [0, EDGE_MARGIN_PX]);
  view.show(stylesOf, at);
}

function stylesOf({ element, at, arrives, parties }) {
  const { end } = walk.steps[now];
  const start = now ? walk.steps[now - 1].end : end;
  const isLabel = element.matches(".step");
  const isTraffic = Boolean(parties) || isLabel;
  const isOfOthers = filter.party && isTraffic && !(parties ?? [events.partyOf(at)]).includes(filter.party);
  const isNoCause = filter.past && isTraffic && !filter.past.has(arrives);
  return {
    future: at >= end && now < last,
    "under-way": at < end && arrives >= end && now < last,
    present: start <= arrives && arrives < end,
    omitted: Boolean(isOfOthers || isNoCause),
    chain: Boolean(filter.arrivals?.has(arrives) && at < arrives),
  };
}

// Filters

// Show all events, only those of a party, or only the causes of the current event.
function setFilter(name) {
  if (name === "causes" && current !== undefined) {
    const chain = events.chainTo(current);
    filter = { past: events.pastOf(current), chain, arrivals: new Set(chain.map(({ arrival }) => arrival)) };
  } else {
    filter = walk.parties.includes(name) ? { party: name } : {};
  }
  $("filter").value = filter.past ? "causes" : (filter.party ?? "");
  view.frame.dataset.filter = filter.past ? "causes" : filter.party ? "party" : "";
  for (const lane of view.frame.querySelectorAll(".name")) lane.classList.toggle("chosen", lane.dataset.party === name);
  // The current event may be on another lane, and then the reader would see nothing of the chosen party.
  const step = passes(now) ? now : [neighbour(now, -1), neighbour(now, 1)].find((each) => each !== now);
  if (step === undefined || step === now) move(now, current);
  else move(step);
}

function passes(step) {
  if (filter.party) return events.positionsOf(step).some((at) => events.partyOf(at) === filter.party);
  return !filter.past || events.positionsOf(step).some((at) => filter.past.has(at));
}

// Return the nearest step in a direction that passes the filter, or `now` if there is none.
function neighbour(from, direction) {
  for (let step = from + direction; step >= 0 && step <= last; step += direction) if (passes(step)) return step;
  return now;
}

const causeOfCurrent = () => current !== undefined && events.causeOf(current);

// List the part of the chain of causes that surrounds the current step.
function showChain() {
  $("causes").hidden = !filter.chain;
  if (!filter.chain) return;
  const reached = filter.chain.findLastIndex(({ from }) => events.stepOf(from) >= now);
  const start = Math.max(0, reached - 2);
  $("chain").replaceChildren(...filter.chain.slice(start, start + LISTED_CAUSES).map(({ from }) => {
    const step = events.stepOf(from);
    const link = Object.assign(make("a", "", `step ${step}`), { href: `#step=${step}` });
    link.dataset.event = from;
    const sentence = walk.landmarks[from]?.told ?? headline(step);
    return make("li", step === now ? "changed" : "", link, " ", sentence);
  }));
}

// Searching

// Go to the next or previous step that passes the filter and whose sentences contain the text of the search field.
function find(direction) {
  const text = $("find").value.trim().toLowerCase();
  const has = (step) => walk.steps[step].told.some((sentence) => sentence.toLowerCase().includes(text));
  const matching = text ? [...walk.steps.keys()].filter(has) : [];
  const found = matching.filter((step) => passes(step));
  const none = matching.length ? "only in hidden steps" : text && "no match";
  if (direction < 0) found.reverse();
  const step = found.find((each) => (each - now) * direction > 0) ?? found[0];
  const number = found.filter((each) => each <= step).length;
  $("found").textContent = found.length ? `${number} of ${found.length}` : none;
  if (step === undefined) return;
  move(step, events.positionsOf(step).find((at) => walk.landmarks[at]?.told.toLowerCase().includes(text)));
}

function listLandmarks() {
  for (const label of ["violation", "faults", "decisions"]) {
    const own = Object.entries(walk.landmarks).filter(([, { group }]) => group === label);
    const options = own.slice(0, MAX_LISTED_LANDMARKS).map(([at, { step, told }]) => {
      return new Option(`${told.slice(0, 70)} (step ${step})`, at);
    });
    if (options.length) $("landmarks").append(Object.assign(make("optgroup", "", ...options), { label }));
  }
  $("landmarks").hidden = $("landmarks").length === 1;
}

// Buttons and keys

// The first move opens the panels. A move gives the diagram the whole window, unless it came from one of the controls,
// which would then move away from the pointer.
function move(step, position, fillsWindow = false) {
  if (!$("walk").className) {
    $("walk").className = "walking";
    $("knowing").open = $("choosing").open = true;
  }
  if (isAlone && fillsWindow && view.frame.getBoundingClientRect().bottom > innerHeight) $("walk").scrollIntoView();
  go(step, position);
}

const moveToEvent = (position, fillsWindow) => move(events.stepOf(position), position, fillsWindow);
const showViolation = () => go(events.stepOf(walk.violation), walk.violation);

// Go to the step that a fragment such as #step=3 names. The browser itself handles any other fragment.
function followFragment() {
  const named = STEP_FRAGMENT.exec(location.hash);
  if (named) go(Number(named[1]));
}

const moves = {
  Home: ["to-start", (byKey) => move(neighbour(-1, 1), undefined, byKey)],
  ArrowLeft: ["back", (byKey) => move(neighbour(now, -1), undefined, byKey)],
  ArrowRight: ["forward", (byKey) => move(neighbour(now, 1), undefined, byKey)],
  End: ["to-end", (byKey) => move(neighbour(last + 1, -1), undefined, byKey)],
  c: ["to-cause", (byKey) => causeOfCurrent() && moveToEvent(causeOfCurrent().from, byKey)],
};
for (const [id, act] of Object.values(moves)) $(id).onclick = () => act(false);
document.addEventListener("keydown", (event) => {
  const modified = event.altKey || event.ctrlKey || event.metaKey || event.shiftKey;
  if (modified || !Object.hasOwn(moves, event.key) || event.target.matches("#play, #find, #number")) return;
  event.preventDefault();
  moves[event.key][1](true);
});
document.addEventListener("click", (event) => {
  const { target } = event;
  if (target.matches("a[data-event]")) {
    event.preventDefault();
    moveToEvent(Number(target.dataset.event));
  } else if (target.matches(".spacetime .name")) {
    setFilter(target.dataset.party === filter.party ? "" : target.dataset.party);
  } else if (target.closest("#violation")) {
    moveToEvent(walk.violation);
  } else if (target.closest("svg.run [data-at]")) {
    const { at, arrives } = shapeOf(target.closest("[data-at]"));
    const drawn = [arrives, at].find((position) => events.partyOf(position));
    if (drawn !== undefined) moveToEvent(drawn);
  }
});
window.onhashchange = followFragment;
$("to-violation").hidden = walk.violation === null;
$("to-violation").onclick = showViolation;
$("slider").max = $("number").max = $("last").textContent = last;
$("slider").oninput = () => move($("slider").valueAsNumber);
$("number").onchange = () => move(Math.trunc($("number").valueAsNumber) || 0);
$("filter").append(...walk.parties.map((party) => new Option(`only ${party}`, party)));
$("filter").onchange = () => setFilter($("filter").value);
$("landmarks").onchange = () => $("landmarks").value && moveToEvent(Number($("landmarks").value));
$("find").onkeydown = (event) => {
  if (event.key === "Enter") find(event.shiftKey ? -1 : 1);
};
listLandmarks();

// In an iframe only the diagram fits, so keep the panels collapsed until the user starts stepping.
$("knowing").open = $("choosing").open = isAlone;
$("controls").hidden = $("panels").hidden = false;
if (STEP_FRAGMENT.test(location.hash)) followFragment();
else if (walk.violation !== null && !location.hash) showViolation();
else go(last, undefined, false);

// Displays the steps that steps.py computed. This script runs no protocol code, and inserts all data as text, not HTML.
{
  const $ = (id) => document.getElementById(id);
  const walk = JSON.parse($("walk-data").textContent);
  const last = walk.steps.length - 1;
  const [violationStep, violationText] = walk.violation ?? [];
  const frame = document.querySelector(".spacetime");
  const drawing = frame.querySelector("svg.run");
  const parts = [...drawing.querySelectorAll("[data-at]")].map((part) => {
    return { part, at: Number(part.dataset.at), arrives: Number(part.dataset.arrives ?? part.dataset.at) };
  });
  const cursor = drawing.appendChild(document.createElementNS(drawing.namespaceURI, "circle"));
  cursor.id = "cursor";
  const byName = new Intl.Collator("en", { numeric: true }).compare;

  let now = last;
  const choices = new Map(); // maps a step to the alternative events that the user chose after it, with their lines
  const folded = new Set(["tasks"]); // the titles of the collapsed sections

  function make(tag, className, ...inside) {
    const made = Object.assign(document.createElement(tag), { className });
    made.append(...inside);
    return made;
  }

  // Use aria-disabled, because a button with the disabled attribute would lose the keyboard focus.
  const allow = (id, allowed) => $(id).setAttribute("aria-disabled", !allowed);

  function go(step, follow = true) {
    now = Math.max(0, Math.min(last, step));
    const { told } = walk.steps[now];
    $("slider").value = now;
    $("count").textContent = `step ${now} of ${last}`;
    const present = now ? told[0] : "The start of the diagram.";
    $("present").textContent = now === violationStep ? `The violation first shows here: ${violationText}` : present;
    $("present").classList.toggle("violating", now === violationStep);
    $("doing").textContent = told.map((sentence) => `${sentence}.`).join(" ");
    for (const id of ["to-start", "back"]) allow(id, now > 0);
    for (const id of ["forward", "to-end"]) allow(id, now < last);
    showDiagram(follow);
    showParties();
    showChoice();
  }

  // The diagram

  function showDiagram(follow) {
    const { end, place } = walk.steps[now];
    const start = now ? walk.steps[now - 1].end : end;
    for (const { part, at, arrives } of parts) {
      part.classList.toggle("future", at >= end && now < last);
      part.classList.toggle("under-way", at < end && arrives >= end && now < last);
      part.classList.toggle("present", start <= arrives && arrives < end);
    }
    const [cx, cy] = place ?? [0, 0];
    for (const [name, value] of Object.entries({ cx, cy, r: place ? 12 : 0 })) cursor.setAttribute(name, value);
    const room = frame.clientWidth - frame.querySelector("svg.names").clientWidth;
    const seen = cx > frame.scrollLeft + 0.1 * room && cx < frame.scrollLeft + 0.8 * room;
    if (follow && (place || !now) && !seen) frame.scrollLeft = cx - 0.4 * room;
  }

  // The state panels of processes and memories

  function showParties() {
    const values = new Map(walk.steps.slice(0, now).flatMap((step) => step.changes));
    const changes = new Map(walk.steps[now].changes);
    const lists = new Map(walk.parties.map((party) => [party, walk.sections.map(() => [])]));
    walk.rows.forEach(([party, section, name], row) => {
      const before = values.get(row) ?? null;
      const value = changes.has(row) ? changes.get(row) : before;
      const changed = now > 0 && changes.has(row);
      if (value !== null || changed) lists.get(party)[section].push({ name, value, before, changed });
    });
    const known = new Set(walk.rows.map(([party]) => party));
    const cards = walk.parties.filter((party) => known.has(party)).map((party) => card(party, lists.get(party)));
    $("parties").replaceChildren(...cards);
    // When the panel is beside the diagram it has its own scrollbar. Scroll just enough to show the first changed row.
    $("knowing").scrollTop = 0;
    const changed = $("parties").querySelector(":is(section > dl, [open]) .changed")?.getBoundingClientRect();
    const panel = $("knowing").getBoundingClientRect();
    if (changed) $("knowing").scrollTop += Math.max(0, changed.top + 250 - panel.bottom);
  }

  function card(party, sections) {
    const colour = party[0] === "p" ? `c${party.slice(1) % 6}` : "c-none";
    const made = make("section", colour, make("h3", "", party));
    made.dataset.party = party;
    sections.forEach((rows, section) => {
      if (!rows.length) return;
      const title = walk.sections[section];
      if (!["", "fields", "tasks"].includes(title)) rows.sort((one, other) => byName(one.name, other.name));
      const list = make("dl", "", ...rows.map(showRow));
      if (!title) return made.append(list);
      const hides = folded.has(title) && rows.some(({ changed }) => changed);
      const details = make("details", "", make("summary", hides ? "changed" : "", title), list);
      details.open = !folded.has(title);
      details.ontoggle = () => {
        folded[details.open ? "delete" : "add"](title);
        if (details.open) details.firstChild.className = "";
      };
      made.append(details);
    });
    return made;
  }

  // Render one row. If a value has several name=value parts, strike out only the old parts that no longer apply.
  function showRow({ name, value, before, changed }) {
    const [parts, old] = [value, before].map((text) => text?.split(/, (?=\w+=)/) ?? []);
    const gone = changed ? old.filter((part) => !parts.includes(part)).join(", ") : "";
    const told = make("dd", "", value ?? "", ...(gone ? [" ", make("del", "", gone)] : []));
    return make("div", changed ? "changed" : "", make("dt", "", name), " ", told);
  }

  // Alternative next events

  // Return the events still available after the user's choices. An event in flight stays available until it is
  // chosen, so this needs no simulation. New events that a choice would cause are unknown here.
  function offered(chosen) {
    const ended = chosen.map(({ offer }) => offer.ends);
    const counts = new Map();
    return walk.offers
      .filter((offer) => offer.spans.some(([first, final]) => first <= now && now <= final))
      .filter((offer) => !chosen.some((each) => each.offer === offer))
      .filter((offer) => !offer.needs.some((party) => ended.includes(party)))
      .map((offer) => {
        const count = (counts.get(offer.line) ?? 0) + 1;
        counts.set(offer.line, count);
        return { offer, line: count > 1 ? `${offer.line} (${count})` : offer.line };
      });
  }

  function showChoice() {
    const { lines } = walk.steps[now];
    $("why").textContent = walk.why;
    $("why").hidden = lines !== null;
    $("choice").hidden = lines === null;
    if (lines === null) return;
    const chosen = choices.get(now) ?? [];
    const open = offered(chosen);
    const taken = chosen.length ? null : walk.lines[lines];
    const groups = new Map([["in flight", []], ["faults", []], ["Omega", []]]);
    for (const each of open) {
      const group = each.offer.under_way ? "in flight" : each.offer.needs.includes("omega") ? "Omega" : "faults";
      const button = make("button", each.line === taken ? "taken" : "", make("span", "", each.line));
      const detail = [each.offer.detail, each.line === taken && "came next in this run"].filter(Boolean);
      button.append(...detail.map((text) => make("small", "", text)));
      button.onclick = () => choose([...chosen, each]);
      groups.get(group).push(button);
    }
    const focused = [...$("offers").querySelectorAll("button")].indexOf(document.activeElement);
    $("offers").replaceChildren(...[...groups].flatMap(([title, buttons]) => {
      return buttons.length ? [make("h4", "", title), make("div", "buttons", ...buttons)] : [];
    }));
    const buttons = [...$("offers").querySelectorAll("button")];
    if (focused >= 0) (buttons[focused] ?? buttons.at(-1) ?? $("undo")).focus({ preventScroll: true });
    $("edge").hidden = !chosen.length;
    const yours = chosen.length ? ["# chosen:", ...chosen.map(({ line }) => line)] : [];
    const goOn = $("go-on").checked ? ["and so on"] : [];
    $("play").value = [...walk.headers, "", ...walk.lines.slice(0, lines), ...yours, ...goOn, ""].join("\n");
    $("play").scrollTop = $("play").scrollHeight;
    $("done").textContent = "";
    allow("undo", chosen.length > 0);
  }

  function choose(chosen) {
    choices.set(now, chosen);
    showChoice();
  }

  async function copy() {
    try {
      await navigator.clipboard.writeText($("play").value);
      $("done").textContent = "Copied.";
    } catch {
      $("play").select();
      $("done").textContent = "The browser blocked clipboard access. The play is selected, so you can copy it yourself.";
    }
  }

  function save() {
    const link = make("a", "");
    link.href = `data:text/plain;charset=utf-8,${encodeURIComponent($("play").value)}`;
    link.download = "play.txt";
    link.click();
  }

  // Buttons and keys

  // The first move opens the panels. It scrolls them into view only for a key press, because after a click that
  // would move the button away from the pointer.
  function move(step, byPointer = true) {
    if (!$("walk").className) {
      $("walk").className = "walking";
      $("knowing").open = $("choosing").open = true;
      if (window.top === window.self && !byPointer) $("walk").scrollIntoView();
    }
    go(step);
  }

  // The violating event may come long after the start of its step, so scroll to its own mark.
  function showViolation() {
    go(violationStep);
    const names = frame.querySelector("svg.names").clientWidth;
    const { x } = $("violation").getBBox();
    frame.scrollLeft = x - 0.6 * (frame.clientWidth - names);
    // Scroll the window only if necessary, to keep the verdict in view. An iframe must not scroll the page around it.
    const { top, bottom } = $("violation").getBoundingClientRect();
    if (top < $("controls").offsetHeight || bottom > innerHeight - 30) scrollBy(0, top - innerHeight / 2);
  }

  // Go to the step that a fragment such as #step=3 names. The browser itself handles any other fragment.
  function followFragment() {
    const named = /^#step=(\d+)$/.exec(location.hash);
    if (named) go(Number(named[1]));
  }

  const moves = { Home: () => 0, ArrowLeft: () => now - 1, ArrowRight: () => now + 1, End: () => last };
  const buttons = { Home: "to-start", ArrowLeft: "back", ArrowRight: "forward", End: "to-end" };
  for (const [key, id] of Object.entries(buttons)) $(id).onclick = () => move(moves[key]());
  document.addEventListener("keydown", (event) => {
    const modified = event.altKey || event.ctrlKey || event.metaKey || event.shiftKey;
    if (modified || !(event.key in moves) || event.target === $("play")) return;
    event.preventDefault();
    move(moves[event.key](), false);
  });
  drawing.onclick = (event) => {
    const clicked = parts.find(({ part }) => part.contains(event.target));
    if (!clicked) return;
    const after = (position) => walk.steps.findIndex(({ end }) => end > position);
    move(after(clicked.arrives) < 0 ? after(clicked.at) : after(clicked.arrives));
  };
  $("to-violation").hidden = !walk.violation;
  $("to-violation").onclick = showViolation;
  window.onhashchange = followFragment;
  $("slider").max = last;
  $("slider").oninput = () => move($("slider").valueAsNumber);
  $("undo").onclick = () => choose((choices.get(now) ?? []).slice(0, -1));
  $("go-on").onchange = showChoice;
  $("copy").onclick = copy;
  $("save").onclick = save;

  // In an iframe only the diagram fits, so keep the panels collapsed until the user starts stepping.
  $("knowing").open = $("choosing").open = window.top === window.self;
  $("controls").hidden = $("panels").hidden = false;
  go(last, false);
  if (location.hash) followFragment();
  else if (walk.violation) showViolation();
}

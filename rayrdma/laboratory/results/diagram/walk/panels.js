// Fills the panels of a step: what each party knows, and what else could happen next.

const MAX_CARDS = 40;
const $ = (id) => document.getElementById(id);
const byName = new Intl.Collator("en", { numeric: true }).compare;
const choices = new Map(); // maps a step to the alternative events that the user chose after it, with their lines
const folded = new Set(["tasks"]); // the titles of the collapsed sections

function make(tag, className, ...inside) {
  const made = Object.assign(document.createElement(tag), { className });
  made.append(...inside);
  return made;
}

// Use aria-disabled, because a button with the disabled attribute would lose the keyboard focus.
const allow = (id, allowed) => $(id).setAttribute("aria-disabled", !allowed);

// The state panels of processes and memories

// Show the card of the party `first` before the others, so that it is in view however many there are.
function showParties(first) {
  const values = [];
  for (const step of walk.steps.slice(0, now)) for (const [row, value] of step.changes) values[row] = value;
  const changes = new Map(walk.steps[now].changes);
  const known = new Set(walk.rows.map(([party]) => party));
  const shown = [...new Set([first, ...walk.parties])].filter((party) => known.has(party)).slice(0, MAX_CARDS);
  const lists = new Map(shown.map((party) => [party, walk.sections.map(() => [])]));
  walk.rows.forEach(([party, section, name], row) => {
    const before = values[row] ?? null;
    const value = changes.has(row) ? changes.get(row) : before;
    const changed = now > 0 && changes.has(row);
    if (value !== null || changed) lists.get(party)?.[section].push({ name, value, before, changed });
  });
  $("parties").replaceChildren(...shown.map((party) => card(party, lists.get(party))));
  $("more-parties").hidden = known.size <= MAX_CARDS;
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
  const { lines = null } = walk.steps[now];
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

$("undo").onclick = () => choose((choices.get(now) ?? []).slice(0, -1));
$("go-on").onchange = showChoice;
$("copy").onclick = copy;
$("save").onclick = save;

"""The stylesheet of a space-time diagram. It loads no external resources."""

DIAGRAM_CSS = """
:root {
  --c0: #0b62a4; --c1: #b35900; --c2: #0a7d5c; --c3: #9a3f86; --c4: #75602a; --c5: #4d6475;
  --nak: #b3261e; --both: #b3261e;
}
@media (prefers-color-scheme: dark) {
  :root {
    --c0: #74b4ea; --c1: #f0a04b; --c2: #57c8a1; --c3: #dd92cc; --c4: #cdb878; --c5: #a5bccb;
    --nak: #f2887f; --both: #f2887f;
  }
}
.c0 { --c: var(--c0); } .c1 { --c: var(--c1); } .c2 { --c: var(--c2); }
.c3 { --c: var(--c3); } .c4 { --c: var(--c4); } .c5 { --c: var(--c5); } .c-none { --c: var(--quiet); }
body { max-width: none; padding: 1.2rem 2.2rem 6rem; }
header p { max-width: 75rem; } .verdict { margin-top: 0.5rem; white-space: pre-wrap; overflow-wrap: anywhere; }
a { color: var(--mark); font-weight: 400; white-space: nowrap; }
#decisions { margin: 0; border: 0; } #decisions summary { padding: 0.2rem 0; font-weight: 400; }
h1 small { margin-left: 0.8rem; font-size: 1rem; font-weight: 400; color: var(--quiet); letter-spacing: 0; }
.quorums { margin: 0.4rem 0; padding: 0; list-style: none; max-width: 75rem; }
.quorums li { margin: 0.2rem 0; padding-left: 1.2rem; position: relative; }
.quorums li::before { content: ""; position: absolute; left: 0; top: 0.45em; width: 0.65rem; height: 0.65rem;
  border-radius: 50%; background: var(--c); }
.quorums li.meet { font-weight: 650; } .quorums li.meet::before { background: none; content: "\\25CF"; top: 0;
  color: var(--both); }
.spacetime { width: max-content; max-width: 100%; max-height: max(14rem, 100vh - 8.5rem); overflow: auto;
  margin: 0 0 0.6rem; border: 1px solid var(--rule); border-radius: 6px; isolation: isolate; }
.spacetime > div { display: flex; width: max-content; }
.spacetime svg { flex: none; max-width: none; overflow: hidden; }
.spacetime .top { position: sticky; top: 0; z-index: 2; background: var(--paper);
  border-bottom: 1px solid var(--rule); }
.spacetime :is(.names, .unit) { position: sticky; left: 0; z-index: 1; background: var(--paper);
  border-right: 1px solid var(--rule); }
.spacetime .unit { flex: none; align-content: center; padding-left: 6px; font-size: 11px; line-height: 1.1;
  color: var(--quiet); }
.spacetime text, .key text { font-size: 11px; fill: var(--c, var(--ink)); }
.spacetime .name { font-size: 15px; font-weight: 650; fill: var(--c, var(--ink)); }
.spacetime .both { fill: var(--both); }
.spacetime .remark, .spacetime .tick, .spacetime .cut { fill: var(--quiet); }
.spacetime .event, .spacetime .lawless { font-weight: 650; } .spacetime .lawless { fill: var(--nak); }
.instant { fill: var(--shade); } .paused { fill: var(--rule); }
.down { fill: var(--nak); fill-opacity: 0.14; } .loss { stroke: var(--nak); stroke-width: 2.2; fill: none; }
.lane { stroke: var(--ink); stroke-width: 1.4; } .lane.memory { stroke-width: 3; stroke: var(--quiet); }
.gone { stroke: var(--quiet); stroke-width: 1; stroke-dasharray: 1 6; }
.band rect { fill: var(--c); fill-opacity: 0.16; stroke: var(--c); stroke-width: 1; }
.band .holder { fill: var(--c); font-weight: 600; }
.stroke > g { stroke-opacity: var(--fade, 1); fill-opacity: var(--fade, 1); }
.request, .response, .message { stroke: var(--c); stroke-width: 1.3;
  stroke-opacity: calc(var(--fade, 1) * var(--weight, 1)); }
.response { stroke-width: 1; --weight: 0.75; } .message { stroke-dasharray: 7 3; }
.open, .begun { stroke-dasharray: 1.5 4; stroke-linecap: round; }
.lost { fill: var(--paper); stroke: var(--c); stroke-width: 1.5; }
.reach { stroke: transparent; stroke-width: 9; }
.head { fill: var(--c); } .answer { fill: none; stroke: var(--c); stroke-width: 1.4; }
line.refused, .answer.refused { stroke: var(--nak); }
.write { fill: var(--c); stroke: var(--paper); stroke-width: 1; }
.read, .self { fill: var(--paper); stroke: var(--c); stroke-width: 1.6; }
.unseen { fill: var(--paper); stroke: var(--c); stroke-width: 1.4; stroke-dasharray: 2 2; }
.permission { fill: var(--c); stroke: var(--paper); stroke-width: 1.2; }
.nochange { fill: var(--paper); stroke: var(--c); stroke-width: 1.4; }
.nak { fill: var(--paper); stroke: var(--nak); stroke-width: 1.6; }
.nakcross { stroke: var(--nak); stroke-width: 1.8; }
.spacetime .naktext, .key .naktext { fill: var(--nak); font-weight: 650; paint-order: stroke; stroke: var(--paper);
  stroke-width: 3px; }
.violation { fill: none; stroke: var(--nak); stroke-width: 3; pointer-events: all; }
.violation-time { stroke: var(--nak); stroke-width: 8; stroke-opacity: 0.18; pointer-events: none; }
.crash { stroke: var(--ink); stroke-width: 3; fill: none; }
.decision { fill: var(--paper); stroke: var(--c); stroke-width: 2.5; } .bull { fill: var(--c); }
.leader { fill: var(--c); stroke: var(--c); stroke-width: 1.4; }
.note { fill: var(--paper); stroke: var(--c); stroke-width: 1.3; } .refusal { fill: var(--nak); }
.spacetime .step, .spacetime .event { paint-order: stroke; stroke: var(--paper); stroke-width: 4px;
  stroke-linejoin: round; }
.halo path { stroke: var(--c); stroke-width: 9; stroke-opacity: 0.25; stroke-linecap: round; fill: none; }
.halo circle { fill: var(--c); fill-opacity: 0.25; stroke: var(--c); stroke-width: 1.5; }
.counted line { stroke-width: 2; --weight: 1; } .counted line.reach { stroke-width: 9; }
.late line, .crowded :where(.stroke:not(.counted) line) { --weight: 0.3; }
.late .head { fill-opacity: calc(var(--fade, 1) / 2); }
.crowded :where(.stroke:not(.counted) line:not(.reach)) { stroke-width: 1; }
.spacetime .t:hover line:not(.reach) { stroke-width: 3.5; stroke-opacity: 1; }
.t:hover rect { stroke-width: 2.5; }
.key { display: flex; flex-wrap: wrap; gap: 0.3rem 1.6rem; margin: 0.8rem 0; font-size: 0.85rem; align-items: center; }
.key span { display: flex; gap: 0.5rem; align-items: center; } .key svg { width: 46px; height: 24px; flex: none; }
#tip { position: fixed; z-index: 3; display: none; max-width: 34rem; padding: 0.5rem 0.7rem; white-space: pre-wrap;
  overflow-wrap: anywhere; font-size: 0.82rem; line-height: 1.4; pointer-events: none; color: var(--ink);
  background: var(--paper); border: 1px solid var(--quiet); border-radius: 5px; box-shadow: 0 2px 10px #0004; }
@media print { .spacetime { max-height: none; overflow: visible; } }
"""

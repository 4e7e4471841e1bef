// Shows the diagram that drawing.py rendered: draws the tiles in view, styles the shapes, scrolls, and shows tooltips.

const TILE_MARGIN_PX = 100;
const EDGE_MARGIN_PX = 60; // an event closer than this to an edge of the frame does not count as in view
const CURSOR_RADIUS_PX = 13;
const MAX_STACKED_TIPS = 8;

class View {
  // `controls` is the bar that stays at the top of the window, and may cover the frame.
  constructor(frame, controls) {
    Object.assign(this, { frame, controls, drawing: frame.querySelector("svg.run"), stylesOf: () => ({}) });
    this.cursor = this.drawing.appendChild(document.createElementNS(this.drawing.namespaceURI, "circle"));
    this.cursor.id = "cursor";
    this.untiled = shapesIn(this.drawing);
    this.tiles = [...frame.querySelectorAll(".tile")].map((group) => {
      return { group, markup: group.firstChild.data, left: +group.dataset.left, right: +group.dataset.right };
    });
    frame.onscroll = () => this.drawTiles();
    new ResizeObserver(() => this.drawTiles()).observe(frame);
    addEventListener("scroll", () => this.keepAxisInView());
    document.addEventListener("pointermove", showTooltip);
  }

  // `stylesOf` maps a shape to an object whose keys are CSS classes, and whose values say whether it has them.
  show(stylesOf, place) {
    this.stylesOf = stylesOf;
    const [cx, cy] = place ?? [0, 0];
    for (const [name, value] of Object.entries({ cx, cy, r: place ? CURSOR_RADIUS_PX : 0 })) {
      this.cursor.setAttribute(name, value);
    }
    this.style([...this.untiled, ...this.tiles.flatMap((tile) => tile.shapes ?? [])]);
    this.drawTiles();
  }

  style(shapes) {
    for (const shape of shapes) {
      for (const [name, has] of Object.entries(this.stylesOf(shape))) shape.element.classList.toggle(name, has);
    }
  }

  drawTiles() {
    const left = this.frame.scrollLeft - TILE_MARGIN_PX;
    const right = this.frame.scrollLeft + this.frame.clientWidth;
    for (const tile of this.tiles) {
      const isInView = tile.right >= left && tile.left <= right;
      if (isInView === Boolean(tile.shapes)) continue;
      tile.group.innerHTML = isInView ? tile.markup : ""; // drawing.py has escaped every text in the markup
      tile.shapes = isInView ? shapesIn(tile.group) : null;
      if (isInView) this.style(tile.shapes);
    }
  }

  // The axis sticks to the top of the frame, so move it down by as much as the controls cover of the frame.
  keepAxisInView() {
    const covered = this.controls.getBoundingClientRect().bottom - this.frame.getBoundingClientRect().top;
    this.frame.querySelector(".top").style.top = `${Math.max(0, covered)}px`;
  }

  // Scroll a point of the drawing into view. Scroll the window only if the frame alone cannot show it.
  reveal([x, y]) {
    const { frame } = this;
    const room = frame.clientWidth - frame.querySelector("svg.names").getBoundingClientRect().width;
    const isInView = x > frame.scrollLeft + 0.1 * room && x < frame.scrollLeft + 0.85 * room;
    if (!isInView) frame.scrollLeft = x - 0.55 * room;
    const offset = this.offsetFromView(y);
    if (offset) frame.scrollTop += offset;
    if (this.offsetFromView(y, CURSOR_RADIUS_PX)) {
      scrollBy(0, this.drawing.getBoundingClientRect().top + y - (innerHeight + this.controls.offsetHeight) / 2);
    }
  }

  // Return 0 if this height of the drawing can be seen, and otherwise its distance from the middle of what can.
  offsetFromView(y, margin = EDGE_MARGIN_PX) {
    this.keepAxisInView();
    const top = Math.max(0, this.frame.querySelector(".top").getBoundingClientRect().bottom);
    const bottom = Math.min(innerHeight, this.frame.getBoundingClientRect().bottom);
    const at = this.drawing.getBoundingClientRect().top + y;
    return at >= top + margin && at <= bottom - margin ? 0 : at - (top + bottom) / 2;
  }
}

// Return the shapes that belong to events. An arrow starts `at` one trace position and `arrives` at another.
function shapesIn(parent) {
  return [...parent.querySelectorAll("[data-at]")].map(shapeOf);
}

function shapeOf(element) {
  const { at, arrives = at } = element.dataset;
  return { element, at: +at, arrives: +arrives, parties: element.closest("[data-of]")?.dataset.of.split(" ") };
}

// Events of one instant share a place, so list all marks under the pointer. The violation's ring takes precedence.
function showTooltip({ clientX, clientY }) {
  const tip = document.getElementById("tip");
  const under = [...new Set(document.elementsFromPoint(clientX, clientY).map((each) => each.closest(".t")))];
  // The axis, the names and the controls may cover the drawing.
  const isOnDrawing = document.elementFromPoint(clientX, clientY)?.closest("svg.run");
  const groups = isOnDrawing ? under.filter(Boolean) : [];
  tip.style.display = groups.length ? "block" : "none";
  if (!groups.length) return;
  const shown = groups[0].matches(".mark") ? groups.filter((each) => each.matches(".mark")) : groups.slice(0, 1);
  tip.textContent = shown.reverse().slice(0, MAX_STACKED_TIPS).map(tipOf).join("\n");
  const { width, height } = tip.getBoundingClientRect();
  tip.style.left = `${Math.max(4, Math.min(clientX + 14, innerWidth - width - 8))}px`;
  tip.style.top = `${clientY + 18 + height > innerHeight ? clientY - height - 10 : clientY + 18}px`;
}

// Remove the title, so that the browser does not show its own tooltip as well.
function tipOf(group) {
  const title = group.querySelector("title");
  title?.remove();
  return (group.dataset.tip ??= title.textContent);
}

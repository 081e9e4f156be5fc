// Zoom, pan, search and tracing in the service graph. The server lays it out and fits it; this script only moves the viewBox.
"use strict";
(() => {
  const ZOOM_STEP = 1.3;
  const MIN_VIEW_WIDTH = 240; // in graph units: about one node
  const PAN_STEP = 80; // pixels for each arrow key
  const DRAG_THRESHOLD = 4; // pixels; a shorter drag is a click

  /** @typedef {{x: number, y: number}} Point */
  /** @typedef {Point & {width: number, height: number}} Box */

  /** The viewBox that the user chose, or null while the graph fits. It outlives refreshes. @type {Box | null} */
  let chosen = null;

  class Viewport {
    /** @param {SVGSVGElement} svg */
    constructor(svg) {
      const { x, y, width, height } = svg.viewBox.baseVal;
      this.svg = svg;
      this.whole = { x, y, width, height };
      this.show(chosen);
    }

    /** @param {Box | null} box */
    show(box) {
      chosen = box;
      const { x, y, width, height } = box ?? this.whole;
      this.svg.setAttribute("viewBox", `${x} ${y} ${width} ${height}`);
    }

    /** @param {number} factor @param {Point} [anchor] the point of the window that stays; by default the graph's centre */
    zoom(factor, anchor) {
      const box = chosen ?? this.whole;
      const ratio = Math.min(Math.max(box.width / factor, MIN_VIEW_WIDTH), 2 * this.whole.width) / box.width;
      const { x, y } = new DOMPoint(...centreOr(this.svg, anchor)).matrixTransform(this.svg.getScreenCTM()?.inverse());
      this.show({ x: x - (x - box.x) * ratio, y: y - (y - box.y) * ratio, width: box.width * ratio, height: box.height * ratio });
    }

    /** Moves the graph by so many pixels. @param {number} right @param {number} down */
    pan(right, down) {
      const box = chosen ?? this.whole;
      const scale = this.svg.getScreenCTM()?.a ?? 1;
      this.show({ ...box, x: box.x - right / scale, y: box.y - down / scale });
    }

    /** Centres an element that is out of sight. @param {Element} element */
    reveal(element) {
      const [x, y] = centreOr(element);
      const { left, right, top, bottom } = this.svg.getBoundingClientRect();
      if (x < left || x > right || y < top || y > bottom) this.pan((left + right) / 2 - x, (top + bottom) / 2 - y);
    }
  }

  /** @param {Element} element @param {Point} [point] @returns {[number, number]} */
  const centreOr = (element, point) => {
    const { x, y, width, height } = element.getBoundingClientRect();
    return point ? [point.x, point.y] : [x + width / 2, y + height / 2];
  };

  /** Wheel, drag and pinch. @param {Viewport} viewport */
  const bindPointers = (viewport) => {
    const { svg } = viewport;
    /** @type {Map<number, Point>} */
    const pointers = new Map();
    /** @param {Point} a @param {Point} b */
    const distance = (a, b) => Math.max(1, Math.hypot(a.x - b.x, a.y - b.y));
    svg.addEventListener("wheel", (event) => {
      event.preventDefault();
      // A touchpad reports a pinch as small steps with the control key. Some wheels report lines, not pixels.
      viewport.zoom(Math.exp(-event.deltaY * (event.deltaMode ? 0.05 : event.ctrlKey ? 0.01 : 0.002)), event);
    }, { passive: false });
    svg.addEventListener("dragstart", (event) => event.preventDefault());
    svg.addEventListener("pointerdown", (event) => event.button === 0 && pointers.set(event.pointerId, event));
    svg.addEventListener("pointermove", (event) => {
      const last = pointers.get(event.pointerId);
      if (!last || (!svg.classList.contains("dragging") && distance(last, event) < DRAG_THRESHOLD)) return;
      // The capture also keeps the end of a drag from clicking a node.
      svg.setPointerCapture(event.pointerId);
      svg.classList.add("dragging");
      const other = [...pointers.values()].find((pointer) => pointer !== last);
      if (other) viewport.zoom(distance(event, other) / distance(last, other), other);
      else viewport.pan(event.x - last.x, event.y - last.y);
      pointers.set(event.pointerId, event);
    });
    for (const type of /** @type {const} */ (["pointerup", "pointercancel", "pointerleave"])) {
      svg.addEventListener(type, (event) => {
        pointers.delete(event.pointerId);
        if (!pointers.size) svg.classList.remove("dragging");
      });
    }
  };

  /** Keys, and the buttons that stand for them. @param {Viewport} viewport @param {HTMLElement} figure */
  const bindKeys = (viewport, figure) => {
    /** @type {Record<string, (() => void) | undefined>} */
    const actions = {
      "+": () => viewport.zoom(ZOOM_STEP),
      "=": () => viewport.zoom(ZOOM_STEP),
      "-": () => viewport.zoom(1 / ZOOM_STEP),
      0: () => viewport.show(null),
      ArrowLeft: () => viewport.pan(PAN_STEP, 0),
      ArrowRight: () => viewport.pan(-PAN_STEP, 0),
      ArrowUp: () => viewport.pan(0, PAN_STEP),
      ArrowDown: () => viewport.pan(0, -PAN_STEP),
      "/": () => document.getElementById("find")?.focus(),
    };
    figure.addEventListener("keydown", (event) => {
      const action = actions[event.key];
      if (!action || event.ctrlKey || event.metaKey || event.altKey) return;
      event.preventDefault();
      action();
    });
    // Reveal on the key, not on the focus, which every refresh sets again.
    figure.addEventListener("keyup", (event) => {
      const node = event.key === "Tab" && document.activeElement?.closest(".node");
      if (node) viewport.reveal(node);
    });
    for (const button of figure.querySelectorAll("button")) button.addEventListener("click", () => actions[button.value]?.());
    figure.querySelector(".zoom")?.removeAttribute("hidden");
  };

  /** Highlights a node's edges and neighbours. @param {SVGSVGElement} svg @param {EventTarget | null} target */
  const trace = (svg, target) => {
    const id = target instanceof Element ? target.closest(".node")?.id : undefined;
    const neighbours = new Set([id]);
    for (const edge of svg.querySelectorAll(".edge")) {
      const ends = edge.getAttribute("data-ends")?.split(" ") ?? [];
      if (edge.classList.toggle("traced", ends.some((end) => end === id))) ends.forEach((end) => neighbours.add(end));
    }
    for (const node of svg.querySelectorAll(".node")) node.classList.toggle("traced", neighbours.has(node.id));
    svg.classList.toggle("tracing", id !== undefined);
  };

  /** Highlights the nodes that match or contain a match. @param {SVGSVGElement} svg @param {string} typed */
  const search = (svg, typed) => {
    const text = typed.trim().toLowerCase();
    for (const node of svg.querySelectorAll(".node")) {
      node.classList.toggle("match", text !== "" && (node.getAttribute("data-names") ?? "").includes(text));
    }
    svg.classList.toggle("searching", text !== "");
  };

  const attach = () => {
    const svg = document.querySelector(".graph > svg");
    const find = document.getElementById("find");
    if (!(svg instanceof SVGSVGElement && svg.parentElement && find instanceof HTMLInputElement)) return;
    const viewport = new Viewport(svg);
    svg.classList.add("zoomable");
    bindPointers(viewport);
    bindKeys(viewport, svg.parentElement);
    for (const type of ["pointerover", "focusin"]) svg.parentElement.addEventListener(type, (event) => trace(svg, event.target));
    for (const type of ["pointerleave", "focusout"]) svg.parentElement.addEventListener(type, () => trace(svg, null));
    // The field outlives refreshes, so its handler is replaced, not added.
    find.oninput = () => {
      search(svg, find.value);
      const first = svg.querySelector(".match");
      if (first) viewport.reveal(first);
    };
    search(svg, find.value);
  };

  document.addEventListener("sealane:refreshed", attach);
  attach();
})();

// A cursor for the charts of a page. The pointer or the arrow keys move it, and every legend shows the values at that time.
"use strict";
(() => {
  /** @typedef {{x: number, time: string, values: string[]}} Sample `x` is in percent of the plot's width. */

  const attach = () => {
    const charts = [...document.querySelectorAll(".chart")].map((figure) => ({
      figure,
      samples: /** @type {Sample[]} */ (JSON.parse(figure.getAttribute("data-samples") ?? "[]")),
    }));
    /** The sample under the cursor. All charts of a page have the same times. @type {number | null} */
    let current = null;

    /** @param {number | null} index null hides the cursor, and shows the latest values */
    const select = (index) => {
      current = index;
      for (const { figure, samples } of charts) {
        const sample = samples.at(index ?? -1);
        if (!sample) continue;
        const cursor = figure.querySelector(".cursor");
        cursor?.setAttribute("visibility", index === null ? "hidden" : "visible");
        for (const end of ["x1", "x2"]) cursor?.setAttribute(end, `${sample.x}%`);
        figure.querySelector(".at")?.replaceChildren(sample.time);
        figure.querySelectorAll(".legend b").forEach((value, series) => value.replaceChildren(sample.values[series]));
      }
    };

    for (const { figure, samples } of charts) {
      const plot = figure.querySelector("svg");
      plot?.addEventListener("pointermove", (event) => {
        const { left, width } = plot.getBoundingClientRect();
        const distances = samples.map(({ x }) => Math.abs(left + (x * width) / 100 - event.x));
        select(distances.indexOf(Math.min(...distances)));
      });
      plot?.addEventListener("keydown", (event) => {
        const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
        if (step) select(Math.min(Math.max((current ?? samples.length) + step, 0), samples.length - 1));
      });
      for (const type of ["pointerleave", "blur"]) plot?.addEventListener(type, () => select(null));
    }
  };

  document.addEventListener("sealane:refreshed", attach);
  attach();
})();

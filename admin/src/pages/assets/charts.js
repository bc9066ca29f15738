// The cursor of the charts, by pointer, touch and keyboard. The server draws the charts and formats all values.
(() => {
  "use strict";
  // A pointer finds a mark within this distance, since a step may be narrower than a pixel.
  const MARK_PIXELS = 6;
  const NOTES_MAX = 4;
  const JUMP_STEPS = 30;

  // The chart that is in use, and the time that it points at. Fresh figures move the charts, so it is no index.
  let active = null, time = 0;

  function axisOf(plot) {
    const { start, step, times } = plot.closest(".charts").dataset;
    const labels = times.split("|"), last = labels.length - 1;
    const indexOf = (at) => Math.min(Math.max(Math.round((at - start) / step), 0), last);
    return { labels, last, indexOf, timeOf: (index) => Number(start) + index * step };
  }

  // The missing nodes and the events at the cursor.
  function notesAt(plot, axis, index) {
    const near = (MARK_PIXELS * axis.last) / plot.clientWidth, at = axis.timeOf(index);
    const all = [...plot.closest("section").querySelectorAll("[data-note]")].map((one) => one.dataset);
    const applies = (note) => (note.at ? Math.abs(axis.indexOf(note.at) - index) <= near : note.from <= at && at <= note.to);
    const notes = all.filter(applies).map((note) => note.note);
    return notes.length > NOTES_MAX ? [...notes.slice(0, NOTES_MAX), `and ${notes.length - NOTES_MAX} more`] : notes;
  }

  function draw() {
    if (!active?.isConnected) active = null;
    for (const plot of document.querySelectorAll(".plot")) {
      const axis = axisOf(plot), index = active ? axis.indexOf(time) : axis.last;
      const lines = [axis.labels[index]];
      for (const reading of plot.parentElement.querySelectorAll(".reading")) {
        const value = reading.dataset.values.split("|")[index] || "no data";
        reading.lastElementChild.textContent = value;
        lines.push(`${reading.dataset.name}: ${value}`);
      }
      if (plot === active) lines.push(...notesAt(plot, axis, index));
      plot.setAttribute("aria-valuenow", index);
      plot.setAttribute("aria-valuetext", lines.join(", "));

      const cursor = plot.querySelector(".cursor"), part = index / axis.last;
      for (const end of ["x1", "x2"]) cursor.setAttribute(end, `${100 * part}%`);
      cursor.setAttribute("visibility", active ? "visible" : "hidden");
      const tip = plot.querySelector(".tip");
      tip.hidden = plot !== active;
      tip.textContent = lines.join("\n");
      tip.style.setProperty("--at", `${100 * (part < 0.5 ? part : 1 - part)}%`);
      tip.classList.toggle("before", part >= 0.5);
    }
  }

  function point(plot, index) {
    active = plot;
    if (plot) time = axisOf(plot).timeOf(index);
    draw();
  }

  function follow({ target, clientX }) {
    const plot = target.closest?.(".plot");
    if (!plot) return;
    const { left, width } = plot.getBoundingClientRect(), { last } = axisOf(plot);
    point(plot, Math.round(Math.min(Math.max((clientX - left) / width, 0), 1) * last));
  }
  document.addEventListener("pointermove", follow);
  document.addEventListener("pointerdown", (event) => (event.target.closest(".plot") ? follow(event) : point(null)));
  // A finger leaves when it is lifted, and its values must stay to be read.
  document.addEventListener("pointerout", ({ pointerType, target, relatedTarget }) => {
    if (pointerType !== "touch" && active?.contains(target) && !active.contains(relatedTarget)) point(null);
  });

  document.addEventListener("focusin", ({ target }) => {
    if (!target.matches(".plot")) return active && point(null);
    const axis = axisOf(target);
    point(target, active ? axis.indexOf(time) : axis.last);
  });
  document.addEventListener("keydown", (event) => {
    if (event.key === "Escape") return point(null);
    if (!event.target.matches(".plot") || event.altKey || event.ctrlKey || event.metaKey) return;
    const axis = axisOf(event.target), index = active ? axis.indexOf(time) : axis.last;
    const to = {
      ArrowLeft: index - 1, ArrowDown: index - 1, ArrowRight: index + 1, ArrowUp: index + 1,
      PageDown: index - JUMP_STEPS, PageUp: index + JUMP_STEPS, Home: 0, End: axis.last,
    }[event.key];
    if (to === undefined) return;
    event.preventDefault();
    point(event.target, Math.min(Math.max(to, 0), axis.last));
  });

  document.addEventListener("refreshed", draw);
  draw();
})();

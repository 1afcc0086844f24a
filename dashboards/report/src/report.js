// Adds values on hover, zoom and hiding of lines to the report's charts, which are complete without it.
// Ticks, formats and paths follow plot.rs. Text reaches the page only through `textContent`.
"use strict";

const SIZE = 1000;
const POINTS_MAX = 520;
const X_INTERVALS_MAX = 6;
const Y_INTERVALS_MAX = 6;
const HEADROOM = 1.08;
const TIME_STEPS = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 14400, 21600];
// A shorter drag is a click.
const DRAG_PIXELS_MIN = 6;
const TOOLTIP_MARKS_MAX = 6;

const clamp = (value, least, most) => Math.min(Math.max(value, least), most);
const percent = (share) => `${100 * share}%`;
const highest = (values) => values.reduce((most, value) => (value !== null && (most === null || value > most) ? value : most), null);
const number = (value) => value.toLocaleString("en-US", { maximumFractionDigits: 4 });

function elapsed(seconds) {
  const whole = Math.round(seconds);
  const rest = whole % 60 ? ` ${whole % 60} s` : "";
  const minutes = Math.floor(whole / 60);
  if (whole < 120) return `${whole} s`;
  if (whole < 7170) return `${minutes} min${rest}`;
  return `${Math.floor(minutes / 60)} h${minutes % 60 || rest ? ` ${minutes % 60} min` : ""}${rest}`;
}

function duration(micros) {
  if (micros === 0) return "0";
  if (micros < 1e3) return `${Math.round(micros)} µs`;
  if (micros < 999500) return `${Number((micros / 1e3).toPrecision(3))} ms`;
  if (micros < 119.5e6) return `${Number((micros / 1e6).toPrecision(3))} s`;
  return elapsed(micros / 1e6);
}

// A period in seconds since the start of the run, as `2027-01-15 10:00:04 to 10:00:06 UTC`.
function utc(startedAtMs, period) {
  const [from, until] = period.map((seconds) => new Date(startedAtMs + 1000 * seconds).toISOString().split(/[T.]/));
  return `${from[0]} ${from[1]} to ${until[0] === from[0] ? "" : `${until[0]} `}${until[1]} UTC`;
}

// The start and the end of a point on a time axis.
const periodOf = (middle, index, { step }) => [index * step, 2 * middle - index * step];

// The bottom and the top of the vertical axis, which includes zero. Null if all values are zero or missing.
function verticalRange(values) {
  const range = [Math.min, Math.max].map((pick) => HEADROOM * values.reduce((extreme, value) => pick(extreme, value ?? 0), 0));
  return range[0] < range[1] ? range : null;
}

function percentile(nines) {
  return nines < 1e-9 ? "min" : `p${Number((100 - 10 ** (2 - nines)).toFixed(Math.ceil(nines) - 1))}`;
}

function roundStep(least) {
  const power = 10 ** Math.floor(Math.log10(least));
  return [1, 2, 5].map((factor) => factor * power).find((step) => step >= least) ?? 10 * power;
}

const UNITS = { micros: duration, number };

// For each kind of axis: the distance of its ticks, their labels, the name of a point, and the narrowest view.
const AXES = {
  time: {
    tickStep: (least) => TIME_STEPS.find((step) => step >= least) ?? 43200 * Math.max(1, roundStep(least / 43200)),
    format: elapsed,
    describe: (...point) => periodOf(...point).map(elapsed).join(" to "),
    spanMin: ({ step }) => 4 * step,
  },
  percentile: { tickStep: roundStep, format: percentile, describe: percentile, spanMin: () => 0.5 },
  agents: {
    tickStep: (least) => Math.max(1, roundStep(least)),
    format: number,
    describe: (agents) => `${number(agents)} ${agents === 1 ? "agent" : "agents"}`,
    spanMin: () => 2,
  },
};

function element(name, className, ...children) {
  const created = document.createElement(name);
  created.className = className;
  created.append(...children);
  return created;
}

function drawTicks(axis, from, until, step, format) {
  const ticks = [];
  for (let index = Math.ceil(from / step) || 0; index * step <= until; index++) {
    const tick = element("span", "", format(index * step));
    tick.style.setProperty("--at", percent((index * step - from) / (until - from)));
    ticks.push(tick);
  }
  axis.replaceChildren(...ticks);
}

// The visible range of a horizontal axis. All charts over time share one.
class View {
  charts = [];

  constructor(end) {
    this.end = end;
    this.from = 0;
    this.until = end;
  }

  get span() {
    return this.until - this.from;
  }

  shareOf(position) {
    return (position - this.from) / this.span;
  }

  show(from, until) {
    const spanMin = Math.min(...this.charts.map((chart) => chart.axis.spanMin(chart.data.axis)));
    const span = Math.min(Math.max(until - from, spanMin), this.end);
    this.from = clamp((from + until - span) / 2, 0, this.end - span);
    this.until = this.from + span;
    for (const chart of this.charts) chart.draw();
  }

  reset() {
    this.show(0, this.end);
  }
}

class Chart {
  // The index of the point whose values are shown, or null.
  selected = null;
  // Where the current drag began, as a share of the plot's width, or null.
  dragStart = null;

  constructor(figure, data, view) {
    this.figure = figure;
    this.data = data;
    this.view = view;
    this.axis = AXES[data.axis.kind];
    this.plot = figure.querySelector(".plot");
    const shapes = figure.querySelectorAll(".lines g");
    this.lines = [...figure.querySelectorAll(".legend button")].map((button, index) => ({
      button,
      shape: shapes[index],
      values: data.lines[index],
      isShown: true,
    }));
    this.cursor = element("div", "cursor");
    this.selection = element("div", "selection");
    this.tooltip = element("div", "tooltip");
    this.tooltip.role = "status";
    this.resetButton = element("button", "reset", "Reset zoom");
    this.cursor.hidden = this.selection.hidden = this.resetButton.hidden = true;
    this.plot.append(this.selection, this.cursor, this.tooltip);
    figure.querySelector(".legend").append(this.resetButton);
    this.plot.role = "application";
    this.plot.tabIndex = 0;
    this.plot.setAttribute("aria-describedby", "usage");
    view.charts.push(this);
    this.listen();
    this.stackCrowdedLabels();
    addEventListener("resize", () => this.stackCrowdedLabels());
  }

  listen() {
    const on = (type, listener) => this.plot.addEventListener(type, listener);
    on("pointerdown", (event) => {
      if (event.button !== 0) return;
      this.dragStart = this.shareAt(event);
      this.plot.setPointerCapture(event.pointerId);
      this.point(event);
    });
    on("pointermove", (event) => this.point(event));
    on("pointerup", (event) => {
      const range = this.draggedRange(event);
      this.endDrag();
      if (range) this.view.show(...range.map((share) => this.view.from + share * this.view.span));
    });
    on("pointercancel", () => {
      this.endDrag();
      this.select(null);
    });
    // A finger leaves as soon as it is lifted, and its values must stay readable.
    on("pointerleave", (event) => event.pointerType === "touch" || this.select(null));
    on("blur", () => this.select(null));
    on("dblclick", () => this.view.reset());
    on("keydown", (event) => {
      if (!event.ctrlKey && !event.metaKey && !event.altKey && this.press(event)) event.preventDefault();
    });
    this.resetButton.addEventListener("click", () => {
      this.view.reset();
      this.plot.focus({ preventScroll: true });
    });
    for (const line of this.lines) {
      line.button.disabled = false;
      line.button.ariaPressed = "true";
      line.button.addEventListener("click", () => {
        line.isShown = !line.isShown;
        line.button.ariaPressed = String(line.isShown);
        this.draw();
      });
    }
  }

  shareAt(event) {
    const box = this.plot.getBoundingClientRect();
    return clamp((event.clientX - box.left) / box.width, 0, 1);
  }

  draggedRange(event) {
    if (this.dragStart === null) return null;
    const range = [this.dragStart, this.shareAt(event)].sort((one, other) => one - other);
    return (range[1] - range[0]) * this.plot.clientWidth >= DRAG_PIXELS_MIN ? range : null;
  }

  endDrag() {
    this.dragStart = null;
    this.selection.hidden = true;
  }

  point(event) {
    const range = this.draggedRange(event);
    this.selection.hidden = !range;
    if (range) Object.assign(this.selection.style, { left: percent(range[0]), right: percent(1 - range[1]) });
    const [first, end] = this.visiblePoints();
    const target = this.view.from + this.shareAt(event) * this.view.span;
    const distance = (index) => Math.abs(this.data.positions[index] - target);
    let nearest = first;
    while (nearest + 1 < end && distance(nearest + 1) <= distance(nearest)) nearest++;
    this.select(first < end ? nearest : null);
  }

  // Returns whether the key has a meaning here.
  press({ key, shiftKey }) {
    const { view } = this;
    const { positions } = this.data;
    const [first, end] = this.visiblePoints();
    const stride = shiftKey ? 10 : 1;
    const target = {
      ArrowLeft: this.selected === null ? end - 1 : this.selected - stride,
      ArrowRight: this.selected === null ? first : this.selected + stride,
      Home: 0,
      End: positions.length - 1,
    }[key];
    const factor = { "+": 0.5, "=": 0.5, "-": 2 }[key];
    const showAround = (middle, span) => view.show(middle - span / 2, middle + span / 2);
    if (target !== undefined) {
      const index = clamp(target, 0, positions.length - 1);
      if (index < first || index >= end) showAround(positions[index], view.span);
      this.select(index);
    } else if (factor) {
      const index = this.selected;
      showAround(positions[index] ?? view.from + view.span / 2, view.span * factor);
      this.select(index);
    } else if (key === "Escape") {
      this.endDrag();
      view.reset();
    } else {
      return false;
    }
    return true;
  }

  // The index of the first point in the view, and the index after the last.
  visiblePoints() {
    const count = (isBefore) => this.data.positions.filter(isBefore).length;
    return [count((position) => position < this.view.from), count((position) => position <= this.view.until)];
  }

  // Shows the values of a point, and its position in the other charts of the view.
  select(index) {
    const position = this.data.positions[index];
    for (const chart of this.view.charts) {
      chart.selected = null;
      chart.tooltip.replaceChildren();
      chart.cursor.hidden = index === null;
      if (index !== null) chart.cursor.style.left = percent(this.view.shareOf(position));
    }
    if (index === null) return;
    this.selected = index;
    this.tooltip.append(element("b", "", this.axis.describe(position, index, this.data.axis)));
    const startedAtMs = this.data.axis.started_at_ms ?? null;
    if (startedAtMs !== null) this.tooltip.append(element("p", "muted", utc(startedAtMs, periodOf(position, index, this.data.axis))));
    for (const { button, values } of this.lines.filter((line) => line.isShown)) {
      const name = element("span", "", ...button.cloneNode(true).childNodes);
      const value = values[index] === null ? "none" : UNITS[this.data.unit](values[index]);
      this.tooltip.append(element("div", "", name, " ", element("span", "", value)));
    }
    const reach = (this.data.axis.step ?? 0) / 2;
    const covers = ([from, until]) => (from < position + reach && until > position - reach) || from === position - reach;
    const marks = this.data.marks.filter((mark) => mark.ranges.some(covers));
    for (const { kind, name } of marks.slice(0, TOOLTIP_MARKS_MAX)) {
      this.tooltip.append(element("p", kind, kind === "fault" || kind === "finding" ? `${kind} ${name}` : name));
    }
    if (marks.length > TOOLTIP_MARKS_MAX) this.tooltip.append(element("p", "", `and ${marks.length - TOOLTIP_MARKS_MAX} more`));

    const share = this.view.shareOf(position);
    const left = share * this.plot.clientWidth + (share < 0.5 ? 12 : -12 - this.tooltip.offsetWidth);
    this.tooltip.style.left = `clamp(0px, ${left}px, 100% - ${this.tooltip.offsetWidth}px)`;
  }

  draw() {
    const { figure, view } = this;
    const [first, end] = this.visiblePoints();
    const shown = this.lines.filter((line) => line.isShown);
    const rangeOf = (from, until) => verticalRange(shown.flatMap((line) => line.values.slice(from, until)));
    const [bottom, top] = rangeOf(first, end) ?? rangeOf() ?? [0, HEADROOM];
    for (const line of this.lines) {
      // The points on either side continue the line to the edges.
      const paths = line.isShown ? this.paths(line.values, Math.max(0, first - 1), end + 1, bottom, top) : ["", ""];
      paths.forEach((path, index) => line.shape.children[index].setAttribute("d", path));
    }
    drawTicks(figure.querySelector(".x-axis"), view.from, view.until, this.axis.tickStep(view.span / X_INTERVALS_MAX), this.axis.format);
    drawTicks(figure.querySelector(".y-axis"), bottom, top, roundStep((top - bottom) / Y_INTERVALS_MAX), UNITS[this.data.unit]);
    for (const image of figure.querySelectorAll("svg.marks")) image.setAttribute("viewBox", `${view.from} 0 ${view.span} 1`);
    for (const label of figure.querySelectorAll(".lane > div")) this.placeLabel(label);
    this.stackCrowdedLabels();
    this.resetButton.hidden = view.span >= view.end * (1 - 1e-9);
    this.select(null);
  }

  paths(values, first, end, bottom, top) {
    const positions = this.data.positions.slice(first, end);
    const group = Math.ceil(positions.length / POINTS_MAX);
    const segments = [[]];
    for (let start = 0; start < positions.length; start += group) {
      const size = Math.min(group, positions.length - start);
      const value = highest(values.slice(first + start, first + start + size));
      const x = this.view.shareOf(positions[start + Math.floor(size / 2)]) * SIZE;
      if (value === null) segments.push([]);
      else segments.at(-1).push(`${x.toFixed(1)} ${(SIZE - ((value - bottom) / (top - bottom)) * SIZE).toFixed(0)}`);
    }
    const lines = segments.filter((points) => points.length > 1);
    const dots = segments.filter((points) => points.length === 1 || this.data.axis.kind === "agents").flat();
    return [lines.map((points) => `M${points.join("L")}`).join(""), dots.map((point) => `M${point}h.01`).join("")];
  }

  // Gives each label a row of its own if one would have to wrap beside its neighbour.
  stackCrowdedLabels() {
    for (const lane of this.figure.querySelectorAll(".lane")) {
      lane.classList.remove("stacked");
      const wraps = (text) => text.offsetHeight > 1.5 * parseFloat(getComputedStyle(text).lineHeight);
      lane.classList.toggle("stacked", [...lane.querySelectorAll("span")].some(wraps));
    }
  }

  placeLabel(label) {
    const { view } = this;
    const text = label.querySelector("span");
    const bar = label.querySelector("path").getBBox();
    const edge = (percentOfRun) => percent(clamp(view.shareOf((percentOfRun / 100) * view.end), 0, 1));
    text.hidden = bar.x > view.until || bar.x + bar.width < view.from;
    label.style.setProperty("--from", edge(text.dataset.from));
    label.style.setProperty("--until", edge(text.dataset.until));
  }
}

let timeView;
for (const figure of document.querySelectorAll("figure[data-chart]")) {
  const data = JSON.parse(figure.dataset.chart);
  new Chart(figure, data, data.axis.kind === "time" ? (timeView ??= new View(data.end)) : new View(data.end));
  document.getElementById("usage").hidden = false;
}

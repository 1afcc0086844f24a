// Everything from the portal is inserted as text, because agents choose most of it.

const API = "/_lab/v1";
const TEMPLATES = {
  outage: { fault: "refuse" },
  slow: { fault: { delay: "2s" } },
  "server-errors": { fault: { problem: { code: "internal" } }, when: { probability: 0.2 } },
  "lost-responses": { fault: { reset: "after" }, when: { endpoint: "sync", every: 5 } },
  "clock-skew": { fault: { clock: { offset_ms: 90000 } } },
};

/** @type {(selector: string) => any} */
const find = (selector) => document.querySelector(selector);
/** @type {(timestamp: ?string) => string} */
const time = (timestamp) => timestamp?.slice(11, 19) ?? "never";
const PAGE_SIZE = 50;
/** Orders n2 before n10. */
const { compare } = new Intl.Collator("en", { numeric: true });
const fleetView = { agents: [], column: "cluster_id", direction: 1, page: 0, staleAt: 0 };
let token = "";

/** @type {(path: string, method?: string, body?: string) => Promise<Response>} */
async function request(path, method = "GET", body = undefined) {
  const headers = token ? { Authorization: `Bearer ${token}` } : {};
  const response = await fetch(path, { method, body, headers, signal: AbortSignal.timeout(10000) }).catch(() => {
    throw new Error("Cannot reach the portal.");
  });
  find("#login").hidden = response.status !== 401;
  if (response.status === 401) throw new Error(token ? "The token is wrong." : "Enter the control token.");
  if (response.ok) return response;
  const problem = await response.json();
  throw new Error([problem.detail, problem.hint].filter(Boolean).join("\n"));
}

/** @type {(path: string) => Promise<any>} */
const get = async (path) => (await request(API + path)).json();

/**
 * Updates only the cells that changed, so that focus and selections survive.
 * @type {(section: string, rows: (string | number | HTMLElement)[][]) => void}
 */
function fill(section, rows) {
  const body = find(`${section} tbody`);
  if (!rows.length) rows = [["None"]];
  while (body.rows.length > rows.length) body.deleteRow(-1);
  rows.forEach((values, index) => {
    const row = body.rows[index] ?? body.insertRow();
    while (row.cells.length > values.length) row.deleteCell(-1);
    values.forEach((value, column) => {
      const cell = document.createElement("td");
      cell.append(value ?? "");
      cell.classList.toggle("short", cell.textContent.length < 24);
      const old = row.cells[column] ?? row.insertCell();
      if (!old.isEqualNode(cell)) old.replaceWith(cell);
    });
  });
}

/** @type {(alert: string, work: () => Promise<unknown>) => Promise<void>} */
async function showErrors(alert, work) {
  const message = await work().then(() => "", (error) => error.message);
  if (find(alert).textContent !== message) find(alert).textContent = message;
}

/** @type {(path: string, method: string, body?: string) => Promise<unknown>} */
const changeFaults = (path, method, body) =>
  showErrors("#fault-error", () => request(`${API}/faults${path}`, method, body)).then(refresh);

/** @returns {Promise<void>} */
async function faults() {
  const active = (await get("/faults")).faults.filter((fault) => fault.in_force);
  fill("#faults", active.map(({ id, name, rule, struck, description }) => {
    const button = Object.assign(document.createElement("button"), { textContent: "Clear", value: id });
    button.onclick = () => changeFaults(`/${encodeURIComponent(id)}`, "DELETE");
    const fault = Object.assign(document.createElement("span"), { textContent: description.replaceAll("`", ""), title: JSON.stringify(rule) });
    return [name, button, rule.fault === "refuse" ? "not counted" : struck, fault, (rule.lasts ?? "10m").replace("_", " ")];
  }));
}

/** @type {(entry: any) => string} */
function reason({ code, explanation, faults, flags, lost, status }) {
  // Injected and aborted requests break no protocol rule, so nothing was expected of them.
  const cause = ["fault", "aborted"].includes(explanation?.rule)
    ? explanation.came
    : explanation && `${explanation.rule}: expected ${explanation.expected}; received ${explanation.came}`;
  const otherFaults = faults.filter((name) => !cause?.includes(`fault \`${name}\``));
  return [
    code,
    explanation?.rule === "fault" ? cause.replaceAll("`", "") : cause,
    explanation?.signature?.near_miss.mistake,
    otherFaults.length && `fault: ${otherFaults.join(", ")}`,
    lost && status && "response lost",
    ...flags,
  ].filter(Boolean).join(" · ");
}

/** @type {(entry: any) => string | number} */
const statusText = ({ sequence, status, latency_us }) =>
  sequence === 0 ? `in flight (${Math.floor(latency_us / 1e6)}s)` : status || "no response";

/** @returns {Promise<void>} */
async function journal() {
  if (find("#paused").checked) return;
  const { entries } = await get(`/journal?limit=50${find("#rejected").checked ? "&code=refused" : ""}`);
  fill("#journal", entries.reverse().map((entry) =>
    [time(entry.at), entry.node, `${entry.method} ${entry.target}`, statusText(entry), reason(entry)]));
}

/** @returns {void} */
function sortFleet() {
  const { agents, column, direction } = fleetView;
  // Timestamps omit a zero fraction, so they do not sort as text.
  const key = (agent) => (column === "last_report_at" ? Date.parse(agent[column]) || 0 : agent[column]);
  agents.sort((a, b) =>
    direction * compare(key(a), key(b)) || compare(a.cluster_id, b.cluster_id) || compare(a.node_name, b.node_name));
}

/** @type {(step?: number) => void} */
function showFleet(step = 0) {
  const { agents } = fleetView;
  const lastPage = Math.max(0, Math.ceil(agents.length / PAGE_SIZE) - 1);
  fleetView.page = Math.min(fleetView.page + step, lastPage);
  const first = fleetView.page * PAGE_SIZE;
  const shown = agents.slice(first, first + PAGE_SIZE);
  fill("#fleet", shown.map((agent) =>
    [agent.node_name, agent.cluster_id, agent.state, agent.agent_version, agent.applied_generation, time(agent.last_report_at)]));
  find("#previous").disabled = fleetView.page === 0;
  find("#next").disabled = fleetView.page === lastPage;
  find("#range").textContent = shown.length ? `${first + 1} to ${first + shown.length} of ${agents.length}` : "";
}

/**
 * The API lists agents by ID, so sorting needs all of them. To spare a portal under load, a large fleet is reloaded less
 * often: one request a second on average.
 * @returns {Promise<void>}
 */
async function loadFleet() {
  const agents = [];
  let cursor = "";
  do {
    const page = await get(`/agents?limit=1000${cursor && `&cursor=${encodeURIComponent(cursor)}`}`);
    agents.push(...page.agents);
    cursor = page.next_cursor;
  } while (cursor);
  Object.assign(fleetView, { agents, staleAt: Date.now() + Math.floor(agents.length / 1000) * 1000 });
  sortFleet();
  showFleet();
}

/** @returns {Promise<void>} */
async function fleet() {
  if (Date.now() >= fleetView.staleAt) await loadFleet();
  const totals = (await (await request("/metrics")).text()).matchAll(/^mock_portal_agents\{state="(\w+)"\} (\d+)/gm);
  find("#totals").textContent = [...totals].map(([, state, count]) => `${count} ${state}`).join(", ");
}

/** @returns {Promise<unknown>} */
function refresh() {
  return Promise.all(Object.entries({ faults, journal, fleet }).map(([id, load]) => showErrors(`#${id} > [role=alert]`, load)));
}

find("#template").append(...Object.keys(TEMPLATES).map((name) => new Option(name)));
find("#template").onchange = () => {
  const name = find("#template").value;
  find("#rule").value = JSON.stringify({ name, ...TEMPLATES[name], lasts: "60s" });
};
find("#template").onchange();
find("#add").onsubmit = (event) => { event.preventDefault(); changeFaults("", "POST", find("#rule").value); };
find("#login").onsubmit = (event) => { event.preventDefault(); token = find("#token").value.trim(); refresh(); };
find("#clear").onclick = () => changeFaults("", "DELETE");
find("#next").onclick = () => showFleet(1);
find("#previous").onclick = () => showFleet(-1);
for (const button of document.querySelectorAll("#fleet th button")) {
  button.onclick = () => {
    const direction = fleetView.column === button.value ? -fleetView.direction : 1;
    Object.assign(fleetView, { column: button.value, direction, page: 0 });
    find("[aria-sort]").removeAttribute("aria-sort");
    button.parentElement.setAttribute("aria-sort", direction > 0 ? "ascending" : "descending");
    sortFleet();
    showFleet();
  };
}

for (;;) {
  if (!document.hidden) await refresh();
  await new Promise((resolve) => setTimeout(resolve, 1000));
}

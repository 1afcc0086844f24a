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
/** @type {string[]} The cursors that lead to the current page of agents. */
const cursors = [];
let nextCursor = "";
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
  fill("#faults", active.map(({ id, name, rule, struck }) => {
    const button = Object.assign(document.createElement("button"), { textContent: "Clear", value: id });
    button.onclick = () => changeFaults(`/${encodeURIComponent(id)}`, "DELETE");
    return [name, button, struck, JSON.stringify({ ...rule, name: undefined })];
  }));
}

/** @type {(entry: any) => string} */
function reason({ code, explanation, faults, flags, lost }) {
  return [
    code,
    explanation && `${explanation.rule}: expected ${explanation.expected}; received ${explanation.came}`,
    explanation?.signature?.near_miss,
    faults?.length && `fault: ${faults.join(", ")}`,
    lost && "response lost",
    ...(flags ?? []),
  ].filter(Boolean).join(" · ");
}

/** @returns {Promise<void>} */
async function journal() {
  if (find("#paused").checked) return;
  const { entries } = await get(`/journal?limit=50${find("#rejected").checked ? "&code=refused" : ""}`);
  fill("#journal", entries.reverse().map((entry) =>
    [time(entry.at), entry.node, `${entry.method} ${entry.target}`, entry.status || "none", reason(entry)]));
}

/** @returns {Promise<void>} */
async function fleet() {
  const page = await get(`/agents?limit=50${cursors.length ? `&cursor=${encodeURIComponent(cursors.at(-1))}` : ""}`);
  fill("#fleet", page.agents.map((agent) =>
    [agent.node_name, agent.cluster_id, agent.state, agent.agent_version, agent.applied_generation, time(agent.last_report_at)]));
  nextCursor = page.next_cursor;
  find("#next").disabled = !nextCursor;
  find("#previous").disabled = !cursors.length;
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
find("#next").onclick = () => { cursors.push(nextCursor); refresh(); };
find("#previous").onclick = () => { cursors.pop(); refresh(); };

for (;;) {
  if (!document.hidden) await refresh();
  await new Promise((resolve) => setTimeout(resolve, 1000));
}

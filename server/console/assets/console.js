// The console's only script. Pages work without it. It adds the theme toggle, live updates, keyboard shortcuts, copy
// buttons, commands that follow their forms, relative times, highlighting in the service graph, the link login, and the
// return to a session from a bookmark.
"use strict";

const REFRESH_INTERVAL_MS = 5_000;
const REFRESH_INTERVAL_MAX_MS = 60_000;
const REFRESH_TIMEOUT_MS = 20_000;
// Every update writes audit records, so an unattended page stops updating.
const IDLE_TIMEOUT_MS = 15 * 60_000;
const SHORTCUT_TIMEOUT_MS = 1_500;

const root = document.documentElement;
// The difference between the node's clock and the browser's.
let clockOffset = 0;

// This runs before the first paint.
root.classList.add("has-script");
root.dataset.theme = loadSetting("theme") ?? "system";

document.addEventListener("DOMContentLoaded", () => {
  setUpSessionKey();
  setUpLinkLogin();
  setUpCopyButtons();
  const main = document.getElementById("main");
  if (!main) return;
  clockOffset = Number(main.dataset.now) - Date.now();
  showCurrentArea();
  setUpThemeToggle();
  setUpShortcuts();
  setUpCommands();
  setUpGraphHighlight();
  if ("refresh" in main.dataset) setUpLiveUpdates();
  keepFlagsWhole(document);
  showRelativeTimes(document);
  setInterval(() => showRelativeTimes(document), 10_000);
});

function loadSetting(name) {
  try {
    return localStorage.getItem(`chancery-${name}`);
  } catch {
    return null;
  }
}

function saveSetting(name, value) {
  try {
    localStorage.setItem(`chancery-${name}`, value);
  } catch {
    // Storage is blocked, so the setting lasts only for this page.
  }
}

// A session's pages have its key in their path. Unlike a cookie, storage is not shared with the host's other ports, so
// the login page can take the key from there to open a bookmark or a colleague's link. Each tab tries a key once.
function setUpSessionKey() {
  const own = location.pathname.match(/^\/console\/~[0-9a-f]+\//)?.[0];
  if (own && document.getElementById("main")) saveSetting("session", own);
  const saved = loadSetting("session");
  const next = document.querySelector("[data-resume]")?.dataset.resume;
  if (!saved) return;
  if (own) sessionStorage.removeItem("tried");
  if (!next || sessionStorage.getItem("tried") === saved) return;
  sessionStorage.setItem("tried", saved);
  location.replace(next.replace("/console/", saved));
}

// The code is in the fragment, which browsers send to no server. It is removed from the history before it is used.
function setUpLinkLogin() {
  const form = document.querySelector("[data-link-login]");
  if (!form) return;
  const submit = () => {
    const code = location.hash.slice(1);
    if (!code) return;
    history.replaceState(null, "", location.pathname);
    form.elements.code.value = code;
    if (form.dataset.linkLogin === "true") form.querySelector("button").focus();
    else form.submit();
  };
  addEventListener("hashchange", submit);
  submit();
}

function setUpCopyButtons() {
  document.addEventListener("click", async (event) => {
    const button = event.target.closest("[data-copy]");
    if (!button) return;
    const code = button.parentElement.querySelector("code");
    try {
      await navigator.clipboard.writeText(code.textContent);
      button.textContent = "Copied";
    } catch {
      getSelection().selectAllChildren(code);
      button.textContent = "Selected";
    }
    setTimeout(() => (button.textContent = "Copy"), 2_000);
  });
}

// Keeps each form's command current. This mirrors `Field::arguments` in form.rs.
function setUpCommands() {
  const quote = (text) => (/^[\w@+=:,./-]+$/.test(text) ? text : `'${text.replace(/['\\]/g, "'\\$&'")}'`);
  const hidden = /[\p{Cc}\u061c\u200b-\u200f\u2028-\u202e\u2060-\u206f]/u;
  const argumentsOf = ({ name, value, required, dataset: { flag } }) => {
    const values = value.split("\n").map((line) => line.trim()).filter(Boolean);
    return (values.length === 0 && required ? [""] : values).map((text) => {
      const isOption = text.startsWith("-");
      const isUsable = text && !hidden.test(text) && !(isOption && !flag);
      return `${flag}${isOption && isUsable ? "=" : " "}${isUsable ? quote(text) : name.toUpperCase()}`.trimStart();
    });
  };
  document.addEventListener("input", ({ target: { form } }) => {
    const code = form?.querySelector("[data-command]");
    if (!code) return;
    const fields = [...form.querySelectorAll("[data-flag]")];
    const [name, ...options] = code.dataset.command.split(/ (?=--)/);
    code.textContent = [name, ...fields.flatMap(argumentsOf), ...options].join(" ");
    keepFlagsWhole(form);
  });
}

// Browsers may break a line after any hyphen. The text stays the same, so a copied command still works.
function keepFlagsWhole(container) {
  const flag = (textContent) => Object.assign(document.createElement("span"), { className: "flag", textContent });
  for (const code of container.querySelectorAll(":is(.command, .notice, .prose) code")) {
    const pieces = code.textContent.split(/(?<=^| )(--\w[\w-]{0,29})/);
    code.replaceChildren(...pieces.map((piece, index) => (index % 2 ? flag(piece) : piece)));
  }
}

// On a narrow screen, the navigation scrolls sideways.
function showCurrentArea() {
  const link = document.querySelector("nav [aria-current]");
  link?.closest("nav").scrollBy(link.getBoundingClientRect().left - (innerWidth - link.offsetWidth) / 2, 0);
}

function setUpThemeToggle() {
  const button = document.querySelector("[data-theme-toggle]");
  const system = matchMedia("(prefers-color-scheme: dark)");
  const isDark = () => (root.dataset.theme === "system" ? system.matches : root.dataset.theme === "dark");
  const update = () => button.setAttribute("aria-pressed", String(isDark()));
  button.addEventListener("click", () => {
    const dark = !isDark();
    // Choosing the system's theme follows the system again.
    root.dataset.theme = dark === system.matches ? "system" : dark ? "dark" : "light";
    saveSetting("theme", root.dataset.theme);
    update();
  });
  system.addEventListener("change", update);
  update();
}

function setUpShortcuts() {
  const dialog = document.getElementById("shortcuts");
  const enabled = dialog.querySelector("[data-shortcuts-enabled]");
  enabled.checked = loadSetting("shortcuts") !== "false";
  enabled.addEventListener("change", () => saveSetting("shortcuts", enabled.checked));
  document.querySelector("[data-help]").addEventListener("click", () => dialog.showModal());
  let prefixTime = -Infinity;
  document.addEventListener("keydown", (event) => {
    const isTyping = event.target.closest("input, select, textarea");
    if (!enabled.checked || dialog.open || isTyping || event.ctrlKey || event.metaKey || event.altKey) return;
    const hasPrefix = event.timeStamp - prefixTime < SHORTCUT_TIMEOUT_MS;
    prefixTime = event.key === "g" ? event.timeStamp : -Infinity;
    const search = document.querySelector("input[type=search]");
    if (event.key === "?") {
      dialog.showModal();
    } else if (event.key === "/" && search) {
      event.preventDefault();
      search.focus();
      search.select();
    } else if (hasPrefix) {
      [...document.querySelectorAll("[data-shortcut]")].find((link) => link.dataset.shortcut === event.key)?.click();
    }
  });
}

function setUpGraphHighlight() {
  const update = () => {
    const diagram = document.querySelector(".diagram");
    if (!diagram) return;
    const name = (diagram.querySelector(".node:hover") ?? diagram.querySelector(".node:focus"))?.dataset.name;
    diagram.classList.toggle("has-highlight", name !== undefined);
    for (const edge of diagram.querySelectorAll(".edge")) {
      edge.classList.toggle("is-related", edge.dataset.caller === name || edge.dataset.target === name);
    }
  };
  for (const type of ["mouseover", "focusin", "focusout"]) document.addEventListener(type, update);
}

function showRelativeTimes(container) {
  const format = new Intl.RelativeTimeFormat("en");
  const units = [["year", 31_536_000], ["day", 86_400], ["hour", 3_600], ["minute", 60], ["second", 1]];
  for (const element of container.querySelectorAll("time")) {
    const seconds = (Date.parse(element.dateTime) - Date.now() - clockOffset) / 1_000;
    if (Number.isNaN(seconds) || isSelected(element)) continue;
    const [unit, length] = units.find(([, length]) => Math.abs(seconds) >= (length > 60 ? 2 * length : Math.max(length, 5))) ?? [];
    const text = unit ? format.format(Math.round(seconds / length), unit) : "just now";
    if (element.textContent !== text) element.textContent = text;
  }
}

function isSelected(element) {
  const selection = getSelection();
  return !selection.isCollapsed && selection.containsNode(element, true);
}

// Returns whether two focusable elements are versions of the same link, button, table or node of the graph.
function isSame(first, second) {
  return ["class", "href", "data-name"].every((name) => first.getAttribute(name) === second.getAttribute(name));
}

// Fetches the page again and replaces the `data-live` sections that changed. These sections contain no forms.
function setUpLiveUpdates() {
  const status = document.querySelector("[data-live-status]");
  const toggle = document.querySelector("[data-live-toggle]");
  const sections = (page) => [...page.querySelectorAll("[data-live]")];
  // The HTML of each section as the node sent it, before this script changed anything.
  const shown = new Map(sections(document).map((section) => [section.dataset.live, section.innerHTML]));
  let lastActivity = Date.now();
  let lastAttempt = Date.now();
  let failures = 0;
  let isPaused = false;
  let isFetching = false;
  let hasEnded = false;

  const isIdle = () => Date.now() - lastActivity > IDLE_TIMEOUT_MS;
  const setStatus = (tone, text) => {
    status.className = `live ${tone}`;
    if (status.textContent !== text) status.textContent = text;
  };
  const showStatus = () => {
    if (hasEnded) return;
    if (isPaused) setStatus("neutral", "Paused");
    else if (isIdle()) setStatus("neutral", "Paused while idle");
    else if (failures > 0) setStatus("warning", "Connection lost. Retrying…");
    else setStatus("good", "Live");
  };
  const end = (text, action) => {
    hasEnded = toggle.hidden = true;
    setStatus("bad", text);
    const href = location.pathname + location.search;
    status.append(" ", Object.assign(document.createElement("a"), { href, textContent: action }));
  };

  const replace = (section, fresh) => {
    const isInUse = isSelected(section) || section.querySelector(".node:hover, a:active");
    if (!fresh || isInUse || shown.get(section.dataset.live) === fresh.innerHTML) return;
    const focused = section.contains(document.activeElement) ? document.activeElement : null;
    const successor = focused && [...fresh.querySelectorAll(focused.localName)].find((other) => isSame(other, focused));
    // The update waits until the user leaves an element that it would remove.
    if (focused && !successor) return;
    shown.set(section.dataset.live, fresh.innerHTML);
    const offsets = [...section.querySelectorAll(".scroll")].map((element) => element.scrollLeft);
    section.replaceChildren(...fresh.childNodes);
    section.querySelectorAll(".scroll").forEach((element, index) => (element.scrollLeft = offsets[index] ?? 0));
    successor?.focus({ preventScroll: true });
    keepFlagsWhole(section);
    showRelativeTimes(section);
  };

  const refresh = async () => {
    const response = await fetch(location.pathname + location.search, {
      headers: { "X-Console-Refresh": "1" },
      redirect: "manual",
      cache: "no-store",
      signal: AbortSignal.timeout(REFRESH_TIMEOUT_MS),
    });
    if (response.type === "opaqueredirect" || response.status === 401) return end("Session ended.", "Log in again");
    if (response.status >= 500 || response.status === 429) throw new Error(`status ${response.status}`);
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    const fresh = new Map(sections(page).map((section) => [section.dataset.live, section]));
    for (const section of sections(document)) replace(section, fresh.get(section.dataset.live));
    // The node omits the attribute after a denied call, which must not be repeated.
    if (!page.querySelector("main[data-refresh]")) end("Updates stopped.", "Reload");
  };

  setInterval(async () => {
    showStatus();
    const interval = Math.min(REFRESH_INTERVAL_MS * 2 ** failures, REFRESH_INTERVAL_MAX_MS);
    const isDue = !isFetching && Date.now() - lastAttempt >= interval;
    if (!isDue || hasEnded || isPaused || isIdle() || document.hidden) return;
    isFetching = true;
    try {
      await refresh();
      failures = 0;
    } catch {
      failures += 1;
    }
    isFetching = false;
    lastAttempt = Date.now();
  }, 500);

  toggle.addEventListener("click", () => {
    isPaused = !isPaused;
    toggle.textContent = isPaused ? "Resume updates" : "Pause updates";
    showStatus();
  });
  for (const type of ["pointermove", "pointerdown", "keydown", "wheel", "visibilitychange"]) {
    document.addEventListener(type, () => (lastActivity = Date.now()), { passive: true });
  }
  showStatus();
}

// The login form, navigation and polling.
//
// A page exports its `title`, and `mount(root, signal)`, which builds its elements and returns an
// asynchronous function that refreshes them. `signal` fires when the user leaves the page. A page
// whose refresh is expensive also exports `intervalMs`.

import { currentLogin, logIn, logOut } from './api.js';
import { element } from './dom.js';
import { timeOfDay } from './format.js';
import * as events from './pages/events.js';
import * as jobs from './pages/jobs.js';
import * as nodes from './pages/nodes.js';
import * as overview from './pages/overview.js';
import * as replication from './pages/replication.js';
import * as sessions from './pages/sessions.js';
import * as shards from './pages/shards.js';
import * as statements from './pages/statements.js';
import * as tables from './pages/tables.js';

const POLL_INTERVAL_MS = 2000;

/** Keystrokes within this time share one refresh. */
const INPUT_DELAY_MS = 200;

const find = selector => document.querySelector(selector);

let isPaused = false;
let currentPage = null;

function showLogin() {
  const form = find('#login');
  form.hidden = false;
  find('#unencrypted').hidden = isSecureContext;
  form.password.focus();
  form.onsubmit = async event => {
    event.preventDefault();
    find('#login button').disabled = true;
    try {
      await logIn(Object.fromEntries(new FormData(form)));
      form.remove();
      showConsole();
    } catch (error) {
      find('#login-error').textContent = error.message;
      find('#login button').disabled = false;
    }
  };
}

function showConsole() {
  const login = currentLogin();
  const pages = Object.entries({
    ...(login.is_superuser && { overview, nodes, shards, events, replication }), statements, sessions, tables, jobs,
  });
  find('#app').hidden = false;
  find('#identity').textContent = `${login.user} on node ${login.node}`;
  find('#logout').onclick = logOut;
  find('#pause').onclick = () => setPaused(!isPaused);
  addEventListener('hashchange', () => navigate(pages));
  navigate(pages);
}

function setPaused(value) {
  isPaused = value;
  find('#pause').textContent = isPaused ? 'Resume' : 'Pause';
}

function navigate(pages) {
  const [, page] = pages.find(([name]) => `#${name}` === location.hash) ?? pages[0];
  find('nav').replaceChildren(...pages.map(([name, other]) =>
    Object.assign(element('a', other.title), { href: `#${name}`, ariaCurrent: other === page ? 'page' : null })));
  document.title = `${page.title} · Cairn`;
  find('#title').textContent = page.title;
  currentPage?.abort();
  currentPage = new AbortController();
  for (const selector of ['#page', '#error', '#updated']) find(selector).replaceChildren();
  setPaused(false);
  poll(page.mount(find('#page'), currentPage.signal), page.intervalMs ?? POLL_INTERVAL_MS, currentPage.signal);
}

async function poll(refresh, intervalMs, signal) {
  let [isRequested, dueAt] = [true, 0];
  addEventListener('refresh', () => { isRequested = true; }, { signal });
  while (!signal.aborted) {
    // A refresh would discard the text that the user has selected.
    if (isRequested || (performance.now() >= dueAt && !isPaused && !document.hidden && getSelection().isCollapsed)) {
      isRequested = false;
      const error = await refresh().then(() => null, error => error);
      if (signal.aborted) return;
      if (error?.status === 401) return logOut();
      find('#error').textContent = error?.message ?? '';
      if (!error) find('#updated').textContent = `Updated ${timeOfDay(new Date())}`;
      dueAt = performance.now() + intervalMs;
    }
    await new Promise(resolve => setTimeout(resolve, INPUT_DELAY_MS));
  }
}

if (currentLogin()) showConsole(); else showLogin();

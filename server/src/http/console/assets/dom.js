// Builds elements. Strings always become text nodes, never markup.

/** Creates an element from a selector such as `p.notice.bad`. Null children are skipped. */
export function element(selector, ...children) {
  const [tag, ...classes] = selector.split('.');
  const node = document.createElement(tag);
  node.classList.add(...classes);
  node.append(...children.flat().filter(child => child != null));
  return node;
}

/** `tone` is `good`, `warn`, `bad`, `info` or `muted`. */
export const badge = (text, tone) => element(`span.badge.${tone}`, text);

export const code = text => element('code', text);

export const button = (label, onclick) => Object.assign(element('button', label), { onclick });

export const bar = fraction => Object.assign(element('progress'), { value: fraction || 0 });

/** Asks the current page to refresh at once. */
export const requestRefresh = () => dispatchEvent(new Event('refresh'));

/** Appends a search field, a checkbox and `others` to `root`. Returns a function that reads the first two. */
export function filterBar(root, checkboxLabel, ...others) {
  const search = Object.assign(element('input'), { type: 'search', placeholder: 'Search', ariaLabel: 'Search', maxLength: 200 });
  const checkbox = Object.assign(element('input'), { type: 'checkbox' });
  const filters = element('div.toolbar', search, element('label', checkbox, ` ${checkboxLabel}`), others);
  filters.oninput = requestRefresh;
  root.append(filters);
  return () => [search.value, checkbox.checked];
}

/** Appends a notice to `root`, and returns `update(ids)` for the nodes that have not responded. */
export function missingNotice(root) {
  const notice = root.appendChild(element('p.notice.warn'));
  return ids => {
    notice.textContent = ids.length ? `Incomplete: no response from ${ids.map(id => `node ${id}`).join(', ')}.` : '';
  };
}

/** Opens a modal dialog, which is removed when it closes. */
export function showDialog(root, title, ...content) {
  const header = element('header', element('h2', title), button('Close', () => dialog.close()));
  const dialog = root.appendChild(element('dialog.card', header, ...content));
  dialog.onclose = () => dialog.remove();
  dialog.showModal();
  return dialog;
}

export function card(title, note, content) {
  return element('section.card', element('header', element('h2', title), element('span.muted', note)), content);
}

/**
 * Appends a card with a table to `root`, and returns `update(columns, rows)`. A column is
 * `[heading, row => content]`, with an optional class name as a third item.
 */
export function tableCard(root, title, note, emptyText) {
  // This element outlives the updates, which preserves its scroll position.
  const content = element('div.data', element('p.empty', 'Loading…'));
  root.append(card(title, note, content));
  return (columns, rows) => {
    const line = (tag, value) =>
      element('tr', columns.map(column => element([tag, ...column.slice(2)].join('.'), value(column))));
    const head = element('thead', line('th', ([heading]) => heading));
    const body = element('tbody', rows.map(row => line('td', ([, cell]) => cell(row) ?? '–')));
    const focused = [...content.querySelectorAll('button')].indexOf(document.activeElement);
    content.replaceChildren(rows.length ? element('table', head, body) : element('p.empty', emptyText));
    content.querySelectorAll('button')[focused]?.focus({ preventScroll: true });
  };
}

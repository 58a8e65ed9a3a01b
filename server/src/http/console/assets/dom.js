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

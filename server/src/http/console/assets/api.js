// The client of the console's API. The token is kept in session storage, which, unlike a cookie,
// is not shared with other ports of the same host.

const STORAGE_KEY = 'cairn-login';

/** Returns `{token, user, node, is_superuser}`, or null if nobody is signed in. */
export const currentLogin = () => JSON.parse(sessionStorage.getItem(STORAGE_KEY));

export async function logIn(fields) {
  const login = await request('login', fields);
  sessionStorage.setItem(STORAGE_KEY, JSON.stringify({ ...login, user: fields.user }));
}

/** Ends the session, and reloads the page so that none of its data remains. */
export async function logOut() {
  // If the node is unreachable, the session expires by itself.
  const ended = request('logout', {}).catch(() => {});
  sessionStorage.removeItem(STORAGE_KEY);
  await ended;
  location.reload();
}

/** Sends a GET, or a POST if there is a body. A thrown error has the HTTP `status`, if any. */
export async function request(path, body) {
  const response = await fetch(`api/${path}`, {
    method: body ? 'POST' : 'GET',
    headers: { 'Authorization': `Bearer ${currentLogin()?.token}`, 'Content-Type': 'application/json' },
    body: JSON.stringify(body),
  }).catch(() => {
    throw new Error('The node is down, or cannot reach a quorum. Try the console of another node.');
  });
  if (response.ok) return response.json();
  const isJson = response.headers.get('Content-Type') === 'application/json';
  const message = isJson ? (await response.json()).message : await response.text();
  throw Object.assign(new Error(message), { status: response.status });
}

/** Returns the rows of a view as objects. Each value is a string or null. */
export async function view(name) {
  const { columns, rows } = await request(`views/${name}`);
  return rows.map(row => Object.fromEntries(columns.map((column, index) => [column, row[index]])));
}

// Addresses of the agent's endpoints.

const token = new URLSearchParams(location.search).get("token");

/** Return the URL of an endpoint, with the token by which the page was opened. */
export function endpoint(path, parameters = {}) {
  const query = new URLSearchParams(token ? { ...parameters, token } : parameters).toString();
  return query ? `${path}?${query}` : path;
}

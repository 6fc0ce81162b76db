/** Hash-based routing. The URL fragment holds all view state, so every view can be shared as a link. */

import { useSyncExternalStore } from 'react';

import type { Query } from './api/client';

export interface Route {
  parts: string[];
  query: URLSearchParams;
}

export function parse(hash: string): Route {
  const [path = '', query = ''] = hash.replace(/^#?\/?/, '').split(/\?(.*)/s);
  return { parts: path.split('/').filter(Boolean).map(decode), query: new URLSearchParams(query) };
}

function decode(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/** A list as one query parameter. Device ids may contain commas. */
export const joinList = (items: Iterable<string>) => [...items].map(encodeURIComponent).join(',');

export const splitList = (text: string) => text.split(',').filter(Boolean).map(decode);

/** The tenant selected with a cluster-wide token. Empty means the token's own tenant, or `default`. */
export const tenant = () => parse(location.hash).query.get('tenant') ?? '';

/** The URL of a view. It keeps the current tenant and time range unless `query` sets them. */
export function to(parts: string[], query: Query = {}): string {
  const params = new URLSearchParams();
  const current = parse(location.hash).query;
  const all: Query = { tenant: tenant(), from: current.get('from'), to: current.get('to'), ...query };
  for (const [name, value] of Object.entries(all)) if (value) params.set(name, String(value));
  const text = params.toString();
  return `#/${parts.map(encodeURIComponent).join('/')}${text ? `?${text}` : ''}`;
}

/** The URL of the current view with some parameters changed. */
export function withParams(changes: Query): string {
  const { parts, query } = parse(location.hash);
  return to(parts, { ...Object.fromEntries(query), ...changes });
}

const subscribe = (listener: () => void) => {
  addEventListener('hashchange', listener);
  return () => removeEventListener('hashchange', listener);
};

export const useRoute = (): Route => parse(useSyncExternalStore(subscribe, () => location.hash));

/** Navigates without adding a browser history entry. */
export function replace(hash: string): void {
  history.replaceState(null, '', hash);
  dispatchEvent(new HashChangeEvent('hashchange'));
}

/** A query parameter of the current view, such as a filter or the selected tab. */
export function useQueryParam(name: string, fallback = ''): [string, (value: string) => void] {
  const { query } = useRoute();
  const set = (value: string) => replace(withParams({ [name]: value === fallback ? '' : value }));
  return [query.get(name) ?? fallback, set];
}

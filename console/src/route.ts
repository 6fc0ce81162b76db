/** Where the page is: all of it stands behind the `#`, so that any address can be sent to a colleague. */

import { useSyncExternalStore } from 'react';

import type { Query } from './api/ask';

export interface Route {
  parts: string[];
  query: URLSearchParams;
}

export function parse(hash: string): Route {
  const [path = '', query = ''] = hash.replace(/^#?\/?/, '').split(/\?(.*)/s);
  return { parts: path.split('/').filter(Boolean).map(plain), query: new URLSearchParams(query) };
}

function plain(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/** A list as one query parameter. Device ids may contain commas. */
export const joinList = (items: Iterable<string>) => [...items].map(encodeURIComponent).join(',');

export const splitList = (text: string) => text.split(',').filter(Boolean).map(plain);

/** Whose devices are meant, where the token is good for all tenants; empty: the token's own, or `default`. */
export const tenant = () => parse(location.hash).query.get('tenant') ?? '';

/** The address of a view, for the same tenant unless `query` names one. */
export function to(parts: string[], query: Query = {}): string {
  const words = new URLSearchParams();
  const all: Query = { tenant: tenant(), ...query };
  for (const [name, value] of Object.entries(all)) if (value) words.set(name, String(value));
  const text = words.toString();
  return `#/${parts.map(encodeURIComponent).join('/')}${text ? `?${text}` : ''}`;
}

const listen = (tell: () => void) => {
  addEventListener('hashchange', tell);
  return () => removeEventListener('hashchange', tell);
};

export const useRoute = (): Route => parse(useSyncExternalStore(listen, () => location.hash));

/** Goes on within a view, without a step for the button that leads back. */
export function replace(hash: string): void {
  history.replaceState(null, '', hash);
  dispatchEvent(new HashChangeEvent('hashchange'));
}

/** One word of the view's address: a filter, a chosen part. */
export function useWord(name: string, fallback = ''): [string, (value: string) => void] {
  const { parts, query } = useRoute();
  const set = (value: string) => {
    const words = Object.fromEntries(query);
    replace(to(parts, { ...words, [name]: value === fallback ? '' : value }));
  };
  return [query.get(name) ?? fallback, set];
}

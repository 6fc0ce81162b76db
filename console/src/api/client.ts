/** HTTP client. The console uses only the public API of the node that served it. */

import { tenant } from '../route';
import { parseResponse } from './json';
import type { ProblemBody } from './types';

/** An API error response (RFC 9457) or a network failure. */
export class Problem extends Error {
  constructor(
    readonly status: number,
    readonly kind: string,
    detail: string,
  ) {
    super(detail);
  }
}

export type Query = Record<string, string | number | boolean | string[] | null | undefined>;

export interface ApiRequest {
  method?: 'GET' | 'POST' | 'PUT' | 'PATCH' | 'DELETE';
  path: string;
  query?: Query;
  body?: unknown;
  headers?: Record<string, string>;
}

/** Covers the node's own timeout for requests to the rest of the cluster. */
const DEADLINE_MS = 15_000;
const UNREACHABLE = new Problem(0, 'unreachable', 'This node is not responding.');
/** These endpoints are not tenant-scoped and must work even if the URL names an invalid tenant. */
const GLOBAL_PATHS = /^\/api\/v1\/(session|settings|tenants)/;

/** Listeners called when the node rejects the session with 401. */
export const signOutListeners = new Set<() => void>();

/** Listeners called when the node accepts a write that contradicts a device model. */
export const warningListeners = new Set<(text: string) => void>();

export function requestUrl({ path, query }: ApiRequest): string {
  const parts = new URLSearchParams();
  for (const [name, value] of Object.entries(query ?? {})) {
    if (value === undefined || value === null || value === '') continue;
    for (const each of Array.isArray(value) ? value : [value]) parts.append(name, String(each));
  }
  const text = parts.toString();
  return text ? `${path}?${text}` : path;
}

/** Encodes a user-defined name as a URL path segment. */
export const encodeSegment = (name: string) => (/^\.\.?$/.test(name) ? `~${name}` : encodeURIComponent(name));

export async function send(apiRequest: ApiRequest, signal?: AbortSignal): Promise<Response> {
  const headers: Record<string, string> = { 'Holdfast-Console': '1', ...apiRequest.headers };
  if (apiRequest.body !== undefined) headers['Content-Type'] ??= 'application/json';
  if (tenant() && !GLOBAL_PATHS.test(apiRequest.path)) headers['Holdfast-Tenant'] = tenant();
  let response;
  try {
    response = await fetch(requestUrl(apiRequest), {
      method: apiRequest.method ?? 'GET',
      headers,
      body: apiRequest.body === undefined || apiRequest.body instanceof Blob ? apiRequest.body : JSON.stringify(apiRequest.body),
      signal: signal ?? AbortSignal.timeout(DEADLINE_MS),
      cache: 'no-store',
    });
  } catch (error) {
    if (signal?.aborted) throw error;
    throw UNREACHABLE;
  }
  const warning = response.headers.get('Holdfast-Warning');
  if (warning) warningListeners.forEach((listener) => listener(warning));
  if (response.ok) return response;
  const problem = await parseProblem(response);
  if (response.status === 401) signOutListeners.forEach((listener) => listener());
  throw problem;
}

async function parseProblem(response: Response): Promise<Problem> {
  const text = await response.text();
  try {
    const details = JSON.parse(text) as Partial<ProblemBody>;
    const kind = details.type?.split(':').pop() ?? 'refused';
    return new Problem(response.status, kind, details.detail ?? text);
  } catch {
    return new Problem(response.status, 'refused', text || `The request failed with status ${response.status}.`);
  }
}

/** A successful response. */
export interface ApiResponse<T> {
  body: T;
  etag?: string;
}

export async function request<T>(apiRequest: ApiRequest, signal?: AbortSignal): Promise<ApiResponse<T>> {
  const response = await send(apiRequest, signal);
  const text = await response.text();
  // Callers of endpoints that return no body do not read it.
  return { body: (text ? parseResponse(text) : undefined) as T, etag: response.headers.get('ETag') ?? undefined };
}

/** Like `request`, but ends on the signal or the timeout. A hung node is reported as unreachable. */
export async function requestWithTimeout<T>(apiRequest: ApiRequest, signal: AbortSignal): Promise<ApiResponse<T>> {
  const controller = new AbortController();
  const end = () => controller.abort();
  const timer = setTimeout(end, Math.max(DEADLINE_MS, Number(apiRequest.query?.timeout_ms ?? 0) + 1_000));
  if (signal.aborted) end();
  signal.addEventListener('abort', end);
  try {
    return await request<T>(apiRequest, controller.signal);
  } catch (error) {
    throw controller.signal.aborted ? UNREACHABLE : error;
  } finally {
    clearTimeout(timer);
    signal.removeEventListener('abort', end);
  }
}

/** Like `request`, for operations that read or rewrite the archive and can take minutes. */
export const requestWithoutTimeout = <T>(apiRequest: ApiRequest) => request<T>(apiRequest, new AbortController().signal);

const quoted = (text: string) => `'${text.replaceAll("'", "'\\''")}'`;

/** The equivalent curl command. */
export function curl(apiRequest: ApiRequest): string {
  const parts = ['curl', '-H', '"Authorization: Bearer $HOLDFAST_TOKEN"'];
  const method = apiRequest.method ?? 'GET';
  if (method !== 'GET') parts.push('-X', method);
  if (tenant()) parts.push('-H', quoted(`Holdfast-Tenant: ${tenant()}`));
  for (const [name, value] of Object.entries(apiRequest.headers ?? {})) parts.push('-H', quoted(`${name}: ${value}`));
  if (apiRequest.body !== undefined) {
    parts.push('-H', quoted('Content-Type: application/json'), '-d', quoted(JSON.stringify(apiRequest.body)));
  }
  parts.push(quoted(location.origin + requestUrl(apiRequest)));
  return parts.join(' ');
}

/** Quotes a shell argument if necessary. */
export const shellQuote = (text: string) => (/^[\w.,:/@%+=-]+$/.test(text) ? text : quoted(text));

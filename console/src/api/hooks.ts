/** React hooks for API queries and actions. */

import { useCallback, useEffect, useState } from 'react';

import type { ApiRequest, ApiResponse } from './client';
import { Problem, requestWithTimeout } from './client';
import { parseDocument } from './json';

interface State<T> {
  body?: T;
  etag?: string;
  /** The error of the last attempt. The previous result is retained. */
  problem?: Problem;
  isLoading: boolean;
  /** When `body` was received, as Unix time in milliseconds. */
  at: number;
}

export interface QueryResult<T> extends State<T> {
  refresh: () => void;
}

const DEBOUNCE_MS = 400;
const REFRESH_EVENT = 'holdfast-refresh';

/** Runs every polling query of the page now. */
export const refreshAll = () => dispatchEvent(new Event(REFRESH_EVENT));

export function useRefreshEvent(isEnabled: boolean, refresh: () => void): void {
  useEffect(() => {
    if (!isEnabled) return;
    addEventListener(REFRESH_EVENT, refresh);
    return () => removeEventListener(REFRESH_EVENT, refresh);
  }, [isEnabled, refresh]);
}

export const asProblem = (error: unknown): Problem =>
  error instanceof Problem ? error : new Problem(0, 'fault', error instanceof Error ? error.message : String(error));

/** Sends the request, then polls every `every` milliseconds while the tab is visible. `null` disables the query. */
export function useQuery<T>(apiRequest: ApiRequest | null, every?: number): QueryResult<T> {
  return usePoll<T>(apiRequest && JSON.stringify(apiRequest), fetchSerialized, every);
}

const fetchSerialized = <T>(signal: AbortSignal, key: string) => requestWithTimeout<T>(parseDocument(key) as unknown as ApiRequest, signal);

/** Like `useQuery`, for any stable `load`. The result of one key is never returned for another. */
export function usePoll<T>(key: string | null, load: (signal: AbortSignal, key: string) => Promise<ApiResponse<T>>, every?: number): QueryResult<T> {
  const [state, setState] = useState<State<T> & { key: string }>();
  const [generation, setGeneration] = useState(0);
  useEffect(() => {
    if (key === null) return;
    const controller = new AbortController();
    let timer: ReturnType<typeof setTimeout> | undefined;
    /** A poll was skipped while the tab was hidden. */
    let isPollDue = false;
    const poll = async () => {
      isPollDue = document.hidden;
      if (isPollDue) return;
      try {
        const answer = await load(controller.signal, key);
        if (!controller.signal.aborted) setState({ ...answer, key, isLoading: false, at: Date.now() });
      } catch (error) {
        const problem = asProblem(error);
        // The previous result stays visible, unless the resource is gone.
        const kept = (before: typeof state) => (before?.key === key && problem.status !== 404 ? before : { key, at: 0 });
        if (!controller.signal.aborted) setState((before) => ({ ...kept(before), problem, isLoading: false }));
      }
      if (every !== undefined && !controller.signal.aborted) timer = setTimeout(() => void poll(), every);
    };
    void poll();
    const onVisibilityChange = () => {
      if (isPollDue) void poll();
    };
    document.addEventListener('visibilitychange', onVisibilityChange);
    return () => {
      controller.abort();
      clearTimeout(timer);
      document.removeEventListener('visibilitychange', onVisibilityChange);
    };
  }, [key, load, every, generation]);
  const refresh = useCallback(() => setGeneration((generation) => generation + 1), []);
  useRefreshEvent(every !== undefined, refresh);
  return { ...(state?.key === key ? state : { isLoading: key !== null, at: 0 }), refresh };
}

export type Draft = [text: string, setText: (text: string) => void];

/** The text of an input. It is reset whenever `value` changes. */
export function useDraft(value: string): Draft {
  const [draft, setDraft] = useState({ value, text: value });
  if (draft.value !== value) setDraft({ value, text: value });
  return [draft.text, (text) => setDraft({ value, text })];
}

/** Debounces text input, to avoid a query on every keystroke. */
export function useDebounced(text: string): string {
  const [debounced, setSettled] = useState(text);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(text), DEBOUNCE_MS);
    return () => clearTimeout(timer);
  }, [text]);
  return debounced;
}

/** Runs a user-triggered action and tracks its progress and error. */
export function useAction<A extends unknown[]>(action: (...args: A) => Promise<unknown>) {
  const [state, setState] = useState<{ isBusy: boolean; problem?: Problem }>({ isBusy: false });
  const run = async (...args: A): Promise<boolean> => {
    setState({ isBusy: true });
    try {
      await action(...args);
      setState({ isBusy: false });
      return true;
    } catch (error) {
      setState({ isBusy: false, problem: asProblem(error) });
      return false;
    }
  };
  return { ...state, run, reset: () => setState({ isBusy: false }) };
}

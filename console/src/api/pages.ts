/** Cursor pagination. */

import { useCallback, useEffect, useRef, useState } from 'react';

import type { ApiRequest } from './client';
import { Problem, requestWithTimeout } from './client';
import { asProblem, useRefreshEvent } from './hooks';
import type { Page } from './types';

/** A page can be empty although more follow. Up to this many pages are fetched automatically to find rows. */
const EMPTY_MAX = 20;
/** Maximum number of rows held in memory. */
const ROWS_MAX = 20_000;
const FULL = new Problem(0, 'full', 'Showing the first 20,000 rows. Narrow the filter to see the rest.');

export interface Pages<T> {
  rows: T[];
  problem: Problem | undefined;
  isLoading: boolean;
  /** Loads the next page; `undefined` if there is none. */
  more: (() => void) | undefined;
  refresh: () => void;
}

interface State<T> {
  /** The request that the rows belong to. */
  key: string;
  rows: T[];
  next: string | null;
  problem?: Problem;
  isLoading: boolean;
  /** More than one page has been loaded. */
  hasSeveralPages?: boolean;
}

/** All rows loaded so far. Polls every `every` milliseconds until the user loads a second page. */
export function usePages<T>(apiRequest: ApiRequest, every?: number): Pages<T> {
  const key = JSON.stringify(apiRequest);
  const [state, setState] = useState<State<T>>({ key, rows: [], next: null, isLoading: true });
  if (state.key !== key) setState({ key, rows: [], next: null, isLoading: true });
  const [generation, setGeneration] = useState(0);
  const controller = useRef(new AbortController());
  const isFetching = useRef(false);

  const load = useCallback(
    async (rows: T[], cursor: string | null, isBackground = false) => {
      const { signal } = controller.current;
      const apiRequest = JSON.parse(key) as ApiRequest;
      isFetching.current = true;
      if (!isBackground) setState((before) => ({ ...before, problem: undefined, isLoading: true }));
      try {
        let next = cursor;
        let found: T[] = [];
        for (let tries = 0; tries < EMPTY_MAX && found.length === 0; tries += 1) {
          const { body } = await requestWithTimeout<Page<T>>({ ...apiRequest, query: { ...apiRequest.query, cursor: next } }, signal);
          [found, next] = [body.items, body.next ?? null];
          if (next === null) break;
        }
        if (!signal.aborted) setState({ key, rows: [...rows, ...found], next, isLoading: false, hasSeveralPages: rows.length > 0 });
      } catch (error) {
        if (!signal.aborted) setState((before) => ({ ...before, problem: asProblem(error), isLoading: false }));
      } finally {
        if (!signal.aborted) isFetching.current = false;
      }
    },
    [key],
  );

  useEffect(() => {
    controller.current = new AbortController();
    void load([], null);
    const { current } = controller;
    return () => current.abort();
  }, [load, generation]);

  useEffect(() => {
    if (every === undefined || state.hasSeveralPages) return;
    const timer = setInterval(() => {
      if (!document.hidden && !isFetching.current) void load([], null, true);
    }, every);
    return () => clearInterval(timer);
  }, [load, every, state.hasSeveralPages]);

  const refresh = useCallback(() => setGeneration((generation) => generation + 1), []);
  useRefreshEvent(every !== undefined, refresh);
  const isFull = state.next !== null && state.rows.length >= ROWS_MAX;
  const more = () => {
    if (!isFetching.current) void load(state.rows, state.next);
  };
  return {
    rows: state.rows,
    problem: state.problem ?? (isFull ? FULL : undefined),
    isLoading: state.isLoading,
    more: state.next !== null && !isFull ? more : undefined,
    refresh,
  };
}

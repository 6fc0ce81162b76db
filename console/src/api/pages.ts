/** Lists that come page by page. */

import { useCallback, useEffect, useRef, useState } from 'react';

import type { Asked } from './ask';
import { askInTime, Problem } from './ask';
import { asProblem } from './hooks';
import type { Page } from './types';

/** A page may be short, or empty, although more follow: so many are asked for before somebody has to say `more`. */
const EMPTY_MAX = 20;
/** Rows kept. */
const ROWS_MAX = 20_000;
const FULL = new Problem(0, 'full', 'These are the first 20,000. Narrow the question to see others.');

export interface Pages<T> {
  rows: T[];
  problem: Problem | undefined;
  isLoading: boolean;
  /** There may be more. */
  more: (() => void) | undefined;
  again: () => void;
}

interface State<T> {
  /** The request that the rows belong to. */
  key: string;
  rows: T[];
  next: string | null;
  problem?: Problem;
  isLoading: boolean;
  /** There are rows of a second page. */
  isLong?: boolean;
}

/** All rows so far, from the first page on; asked again every so many milliseconds until somebody wants more than that page. */
export function usePages<T>(asked: Asked, every?: number): Pages<T> {
  const key = JSON.stringify(asked);
  const [state, setState] = useState<State<T>>({ key, rows: [], next: null, isLoading: true });
  if (state.key !== key) setState({ key, rows: [], next: null, isLoading: true });
  const [turn, setTurn] = useState(0);
  const over = useRef(new AbortController());
  const isAsking = useRef(false);

  const load = useCallback(
    async (rows: T[], cursor: string | null, isUnnoticed = false) => {
      const { signal } = over.current;
      const asked = JSON.parse(key) as Asked;
      isAsking.current = true;
      if (!isUnnoticed) setState((before) => ({ ...before, problem: undefined, isLoading: true }));
      try {
        let next = cursor;
        let found: T[] = [];
        for (let tries = 0; tries < EMPTY_MAX && found.length === 0; tries += 1) {
          const { body } = await askInTime<Page<T>>({ ...asked, query: { ...asked.query, cursor: next } }, signal);
          [found, next] = [body.items, body.next ?? null];
          if (next === null) break;
        }
        if (!signal.aborted) setState({ key, rows: [...rows, ...found], next, isLoading: false, isLong: rows.length > 0 });
      } catch (error) {
        if (!signal.aborted) setState((before) => ({ ...before, problem: asProblem(error), isLoading: false }));
      } finally {
        if (!signal.aborted) isAsking.current = false;
      }
    },
    [key],
  );

  useEffect(() => {
    over.current = new AbortController();
    void load([], null);
    const { current } = over;
    return () => current.abort();
  }, [load, turn]);

  useEffect(() => {
    if (every === undefined || state.isLong) return;
    const timer = setInterval(() => {
      if (!document.hidden && !isAsking.current) void load([], null, true);
    }, every);
    return () => clearInterval(timer);
  }, [load, every, state.isLong]);

  const isFull = state.next !== null && state.rows.length >= ROWS_MAX;
  const more = () => {
    if (!isAsking.current) void load(state.rows, state.next);
  };
  return {
    rows: state.rows,
    problem: state.problem ?? (isFull ? FULL : undefined),
    isLoading: state.isLoading,
    more: state.next !== null && !isFull ? more : undefined,
    again: useCallback(() => setTurn((turn) => turn + 1), []),
  };
}

/** Answers of the API as the state of a component. */

import { useCallback, useEffect, useState } from 'react';

import type { Answer, Asked } from './ask';
import { askInTime, Problem } from './ask';
import { parseDocument } from './json';

interface State<T> {
  body?: T;
  etag?: string;
  /** Why the last try failed; what was told before stays. */
  problem?: Problem;
  isLoading: boolean;
  /** When `body` came, in milliseconds since 1970. */
  at: number;
}

export interface Told<T> extends State<T> {
  again: () => void;
}

const SETTLED_MS = 400;

export const asProblem = (error: unknown): Problem =>
  error instanceof Problem ? error : new Problem(0, 'fault', error instanceof Error ? error.message : String(error));

/** Asks now, and again every so many milliseconds while somebody looks. `null`: nothing is asked. */
export function useAsk<T>(asked: Asked | null, every?: number): Told<T> {
  return usePoll<T>(asked && JSON.stringify(asked), fetchSerialized, every);
}

const fetchSerialized = <T>(signal: AbortSignal, key: string) => askInTime<T>(parseDocument(key) as unknown as Asked, signal);

/** As `useAsk`, for any stable `load`. The result of one key is never returned for another. */
export function usePoll<T>(key: string | null, load: (signal: AbortSignal, key: string) => Promise<Answer<T>>, every?: number): Told<T> {
  const [state, setState] = useState<State<T> & { key: string }>();
  const [turn, setTurn] = useState(0);
  useEffect(() => {
    if (key === null) return;
    const over = new AbortController();
    let timer: ReturnType<typeof setTimeout> | undefined;
    /** A question was due while nobody looked. */
    let isOwed = false;
    const look = async () => {
      isOwed = document.hidden;
      if (isOwed) return;
      try {
        const answer = await load(over.signal, key);
        if (!over.signal.aborted) setState({ ...answer, key, isLoading: false, at: Date.now() });
      } catch (error) {
        const problem = asProblem(error);
        // The previous result stays visible, unless the resource is gone.
        const kept = (before: typeof state) => (before?.key === key && problem.status !== 404 ? before : { key, at: 0 });
        if (!over.signal.aborted) setState((before) => ({ ...kept(before), problem, isLoading: false }));
      }
      if (every !== undefined && !over.signal.aborted) timer = setTimeout(() => void look(), every);
    };
    void look();
    const shown = () => {
      if (isOwed) void look();
    };
    document.addEventListener('visibilitychange', shown);
    return () => {
      over.abort();
      clearTimeout(timer);
      document.removeEventListener('visibilitychange', shown);
    };
  }, [key, load, every, turn]);
  const again = useCallback(() => setTurn((turn) => turn + 1), []);
  return { ...(state?.key === key ? state : { isLoading: key !== null, at: 0 }), again };
}

export type Draft = [text: string, setText: (text: string) => void];

/** The text of an input. It is reset whenever `value` changes. */
export function useDraft(value: string): Draft {
  const [draft, setDraft] = useState({ value, text: value });
  if (draft.value !== value) setDraft({ value, text: value });
  return [draft.text, (text) => setDraft({ value, text })];
}

/** What is typed, once nothing more has come for a moment: each question costs the cluster something. */
export function useSettled(text: string): string {
  const [settled, setSettled] = useState(text);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(text), SETTLED_MS);
    return () => clearTimeout(timer);
  }, [text]);
  return settled;
}

/** Something that is done once somebody wants it, and how it went. */
export function useDo<A extends unknown[]>(work: (...args: A) => Promise<unknown>) {
  const [state, setState] = useState<{ isBusy: boolean; problem?: Problem }>({ isBusy: false });
  const run = async (...args: A): Promise<boolean> => {
    setState({ isBusy: true });
    try {
      await work(...args);
      setState({ isBusy: false });
      return true;
    } catch (error) {
      setState({ isBusy: false, problem: asProblem(error) });
      return false;
    }
  };
  return { ...state, run, forget: () => setState({ isBusy: false }) };
}

/** The device filter input, with autocompletion for expressions. */

import type { KeyboardEvent } from 'react';
import { useId, useRef, useState } from 'react';

import { request } from '../api/client';
import type { Draft } from '../api/hooks';
import { useDraft } from '../api/hooks';
import { isObject } from '../api/json';
import type { DeviceCount, Json, JsonObject, Page } from '../api/types';
import { tenant } from '../route';

interface Props {
  value: string;
  set: (value: string) => void;
  /** For a page that needs the text before it is submitted. */
  draft?: Draft;
  /** The page uses the text as it is typed: there is nothing to submit. */
  isLive?: boolean;
}

interface Suggestion {
  text: string;
  /** Shown next to the suggestion. */
  note?: string;
}

const NAMES = ['id', 'status', 'connected', 'model', 'gateway', 'profile', 'enrolled'];
const FIXED: Record<string, Suggestion[]> = {
  status: [{ text: "'enabled'" }, { text: "'disabled'" }],
};
/** Number of twins sampled to discover property names. */
const SAMPLE = 50;
const COMPONENT_MARKER = '__t';
const DEPTH = 4;
const SUGGESTIONS_MAX = 12;

export const quoted = (name: string) => (/^[A-Za-z_]\w*$/.test(name) ? name : `"${name.replaceAll('"', '""')}"`);

/** The paths of all non-object values in a document. */
export function leaves(value: Json, path: string, depth = DEPTH): string[] {
  if (!isObject(value) || depth === 0) return [path];
  return Object.entries(value).flatMap(([name, inner]) => (name === COMPONENT_MARKER ? [] : leaves(inner, `${path}.${quoted(name)}`, depth - 1)));
}

/** Resolves a path returned by `leaves`, such as `tags."floor-2"`, in a document. */
export function pick(document: Json, path: string): Json | undefined {
  const parts = path.match(/"(?:[^"]|"")*"|[^."]+/g) ?? [];
  let value: Json | undefined = document;
  for (const part of parts) {
    if (!isObject(value)) return undefined;
    value = value[part.startsWith('"') ? part.slice(1, -1).replaceAll('""', '"') : part];
  }
  return value;
}

let names: { of: string; all: Promise<string[]> } | undefined;

/** Cached per tenant, because the structure of twins rarely changes. */
function namesOfTwins(): Promise<string[]> {
  const query = { select: 'tags,reported,desired', limit: SAMPLE };
  if (names?.of === tenant()) return names.all;
  const all = request<Page<JsonObject>>({ path: '/api/v1/devices', query }).then(
    ({ body }) => {
      const paths = body.items.flatMap((device) =>
        ['tags', 'reported', 'desired'].flatMap((section) => leaves(device[section] ?? {}, section)),
      );
      return [...new Set(paths)].filter((path) => path.includes('.')).sort();
    },
    () => {
      names = undefined;
      return [];
    },
  );
  names = { of: tenant(), all };
  return all;
}

let counted: { of: string; path: string; suggestions: Promise<Suggestion[]> } | undefined;

/** Cached per path, so that the fleet is not queried on every keystroke. */
async function valuesOf(path: string): Promise<Suggestion[]> {
  const fixed = FIXED[path];
  if (fixed) return fixed;
  if (path === 'id') return [];
  if (counted?.path !== path || counted.of !== tenant()) counted = { of: tenant(), path, suggestions: countedBy(path) };
  return counted.suggestions;
}

async function countedBy(path: string): Promise<Suggestion[]> {
  const { body } = await request<DeviceCount>({ method: 'POST', path: '/api/v1/query', body: { by: [path] } });
  return (body.groups ?? [])
    .filter((group) => group[path] !== null)
    .sort((a, b) => b.count - a.count)
    .map((group) => ({ text: literal(group[path] ?? null), note: String(group.count) }));
}

/** Formats a value as an expression literal. */
export const literal = (value: Json) =>
  typeof value === 'string' ? `'${value.replaceAll("'", "''")}'` : JSON.stringify(value);

export const idContains = (text: string) => `contains(lower(id), ${literal(text.toLowerCase())})`;

const EXPRESSION = /[=<>(]|\s(and|or|like|in|is|between)\s|^not\s|^(connected|true|false)$|^(tags|desired|reported)[.[]/i;

/** Plain text searches device ids. Jobs accept only expressions, so that a typing error selects nothing. */
export const searchCondition = (text: string) => (text === '' || EXPRESSION.test(text) ? text : idContains(text));

/** The incomplete token at the end of the input: a property name, or a value after a comparison operator. */
export function currentToken(text: string): { path?: string; part: string } {
  const value = /([\w."[\]'-]+)\s*(?:=|!=|<>)\s*('[^']*|[\w.-]*)$/.exec(text);
  if (value) return { path: value[1] ?? '', part: value[2] ?? '' };
  return { part: /[\w."]*$/.exec(text)?.[0] ?? '' };
}

async function suggestionsFor(text: string): Promise<Suggestion[]> {
  const { path, part } = currentToken(text);
  const all = path ? await valuesOf(path) : [...NAMES, ...(await namesOfTwins())].map((text) => ({ text }));
  const low = part.toLowerCase();
  const fits = all.filter(({ text }) => text.toLowerCase().includes(low) && text !== part);
  return fits.sort((a, b) => Number(b.text.startsWith(part)) - Number(a.text.startsWith(part))).slice(0, SUGGESTIONS_MAX);
}

export function DeviceFilter({ value, set, draft, isLive = false }: Props) {
  const ownDraft = useDraft(value);
  const [text, setText] = draft ?? ownDraft;
  const [suggestions, setSuggestions] = useState<Suggestion[]>([]);
  const [selected, setSelected] = useState(-1);
  const input = useRef<HTMLInputElement>(null);
  const pendingText = useRef<string | null>(null);
  const id = useId();

  const close = () => {
    // Suggestions that are still loading must not open over another field.
    pendingText.current = null;
    setSuggestions([]);
    setSelected(-1);
  };
  const suggestion = async (text: string) => {
    pendingText.current = text;
    const found = await suggestionsFor(text).catch(() => []);
    if (pendingText.current !== text) return;
    setSuggestions(found);
    setSelected(-1);
  };
  const accept = ({ text: accepted }: Suggestion) => {
    const { part } = currentToken(text);
    const next = `${text.slice(0, text.length - part.length)}${accepted} `;
    setText(next);
    close();
    input.current?.focus();
  };
  const submit = () => {
    close();
    set(text.trim());
  };
  const key = (event: KeyboardEvent) => {
    const move = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    const suggestion = suggestions[selected];
    if (move !== undefined && suggestions.length > 0) {
      event.preventDefault();
      setSelected((selected + move + suggestions.length + (selected < 0 && move < 0 ? 1 : 0)) % suggestions.length);
    } else if ((event.key === 'Enter' || event.key === 'Tab') && suggestion) {
      event.preventDefault();
      accept(suggestion);
    } else if (event.key === 'Escape') close();
  };
  return (
    <form
      className="where"
      role="search"
      onSubmit={(event) => {
        event.preventDefault();
        submit();
      }}
    >
      <label htmlFor={`${id}-text`}>Device filter</label>
      <div>
        <input
          id={`${id}-text`}
          ref={input}
          value={text}
          placeholder={isLive ? "tags.site = 'north' AND NOT connected" : "Part of an id, or an expression: tags.site = 'north'"}
          spellCheck={false}
          autoComplete="off"
          autoCapitalize="off"
          role="combobox"
          aria-autocomplete="list"
          aria-expanded={suggestions.length > 0}
          aria-controls={`${id}-offers`}
          aria-activedescendant={selected < 0 ? undefined : `${id}-${selected}`}
          onChange={(event) => {
            setText(event.target.value);
            void suggestion(event.target.value);
          }}
          onFocus={() => void suggestion(text)}
          onBlur={close}
          onKeyDown={key}
        />
        <ul id={`${id}-offers`} role="listbox" aria-label="Suggestions" hidden={suggestions.length === 0}>
          {suggestions.map((suggestion, at) => (
            <li
              key={suggestion.text}
              id={`${id}-${at}`}
              role="option"
              aria-selected={at === selected}
              onMouseDown={(event) => {
                event.preventDefault();
                accept(suggestion);
              }}
            >
              <code>{suggestion.text}</code> <small>{suggestion.note}</small>
            </li>
          ))}
        </ul>
      </div>
      {!isLive && <button className="main">Search</button>}
      {!isLive && text.trim() !== value.trim() && <small>Not applied yet: press Enter.</small>}
    </form>
  );
}

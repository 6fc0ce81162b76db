/** The bar in which devices are chosen by an expression, with what could come next. */

import type { KeyboardEvent } from 'react';
import { useId, useRef, useState } from 'react';

import { ask } from '../api/ask';
import type { Draft } from '../api/hooks';
import { useDraft } from '../api/hooks';
import { isObject } from '../api/json';
import type { Json, JsonObject, Page } from '../api/types';
import { tenant } from '../route';

interface Props {
  value: string;
  set: (value: string) => void;
  /** For a page that needs the text before it is submitted. */
  draft?: Draft;
  /** The page uses the text as it is typed: there is nothing to submit. */
  isLive?: boolean;
}

interface Offer {
  text: string;
  /** Beside it. */
  note?: string;
}

const NAMES = ['id', 'status', 'connected', 'model', 'gateway', 'enrolled'];
const FIXED: Record<string, Offer[]> = {
  status: [{ text: "'enabled'" }, { text: "'disabled'" }],
};
/** Devices whose twins tell which names there are. */
const SAMPLE = 50;
const DEPTH = 4;
const OFFERS_MAX = 12;

const quoted = (name: string) => (/^[A-Za-z_]\w*$/.test(name) ? name : `"${name.replaceAll('"', '""')}"`);

/** Names of all values of a twin that are no objects. */
export function leaves(value: Json, path: string, depth = DEPTH): string[] {
  if (!isObject(value) || depth === 0) return [path];
  return Object.entries(value).flatMap(([name, inner]) => leaves(inner, `${path}.${quoted(name)}`, depth - 1));
}

/** What stands there, where `leaves` has found a value; `tags."floor-2"` of a device as the API nests it. */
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

/** Asked once for a tenant: what a fleet's twins look like changes rarely. */
function namesOfTwins(): Promise<string[]> {
  const query = { select: 'tags,reported,desired', limit: SAMPLE };
  if (names?.of === tenant()) return names.all;
  const all = ask<Page<JsonObject>>({ path: '/api/v1/devices', query }).then(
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

let counted: { of: string; path: string; offers: Promise<Offer[]> } | undefined;

/** The fleet is counted once for a name, not for each letter that is typed behind it. */
async function valuesOf(path: string): Promise<Offer[]> {
  const fixed = FIXED[path];
  if (fixed) return fixed;
  if (path === 'id') return [];
  if (counted?.path !== path || counted.of !== tenant()) counted = { of: tenant(), path, offers: countedBy(path) };
  return counted.offers;
}

async function countedBy(path: string): Promise<Offer[]> {
  type Groups = { groups?: (JsonObject & { count: number })[] };
  const { body } = await ask<Groups>({ method: 'POST', path: '/api/v1/query', body: { by: [path] } });
  return (body.groups ?? [])
    .filter((group) => group[path] !== null)
    .sort((a, b) => b.count - a.count)
    .map((group) => ({ text: literal(group[path] ?? null), note: String(group.count) }));
}

/** A value as an expression has it. */
export const literal = (value: Json) =>
  typeof value === 'string' ? `'${value.replaceAll("'", "''")}'` : JSON.stringify(value);

/** What is being typed at the end: a value behind a comparison, or a name. */
export function typing(text: string): { path?: string; part: string } {
  const value = /([\w."[\]'-]+)\s*(?:=|!=|<>)\s*('[^']*|[\w.-]*)$/.exec(text);
  if (value) return { path: value[1] ?? '', part: value[2] ?? '' };
  return { part: /[\w."]*$/.exec(text)?.[0] ?? '' };
}

async function offersFor(text: string): Promise<Offer[]> {
  const { path, part } = typing(text);
  const all = path ? await valuesOf(path) : [...NAMES, ...(await namesOfTwins())].map((text) => ({ text }));
  const low = part.toLowerCase();
  const fits = all.filter(({ text }) => text.toLowerCase().includes(low) && text !== part);
  return fits.sort((a, b) => Number(b.text.startsWith(part)) - Number(a.text.startsWith(part))).slice(0, OFFERS_MAX);
}

export function Where({ value, set, draft, isLive = false }: Props) {
  const ownDraft = useDraft(value);
  const [text, setText] = draft ?? ownDraft;
  const [offers, setOffers] = useState<Offer[]>([]);
  const [chosen, setChosen] = useState(-1);
  const input = useRef<HTMLInputElement>(null);
  const asked = useRef<string | null>(null);
  const id = useId();

  const close = () => {
    // Suggestions that are still loading must not open over another field.
    asked.current = null;
    setOffers([]);
    setChosen(-1);
  };
  const offer = async (text: string) => {
    asked.current = text;
    const found = await offersFor(text).catch(() => []);
    if (asked.current !== text) return;
    setOffers(found);
    setChosen(-1);
  };
  const take = ({ text: taken }: Offer) => {
    const { part } = typing(text);
    const next = `${text.slice(0, text.length - part.length)}${taken} `;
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
    const offer = offers[chosen];
    if (move !== undefined && offers.length > 0) {
      event.preventDefault();
      setChosen((chosen + move + offers.length + (chosen < 0 && move < 0 ? 1 : 0)) % offers.length);
    } else if ((event.key === 'Enter' || event.key === 'Tab') && offer) {
      event.preventDefault();
      take(offer);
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
      <label htmlFor={`${id}-text`}>Devices where</label>
      <div>
        <input
          id={`${id}-text`}
          ref={input}
          value={text}
          placeholder="tags.site = 'north' AND NOT connected"
          spellCheck={false}
          autoComplete="off"
          autoCapitalize="off"
          role="combobox"
          aria-autocomplete="list"
          aria-expanded={offers.length > 0}
          aria-controls={`${id}-offers`}
          aria-activedescendant={chosen < 0 ? undefined : `${id}-${chosen}`}
          onChange={(event) => {
            setText(event.target.value);
            void offer(event.target.value);
          }}
          onFocus={() => void offer(text)}
          onBlur={close}
          onKeyDown={key}
        />
        <ul id={`${id}-offers`} role="listbox" aria-label="What could come next" hidden={offers.length === 0}>
          {offers.map((offer, at) => (
            <li
              key={offer.text}
              id={`${id}-${at}`}
              role="option"
              aria-selected={at === chosen}
              onMouseDown={(event) => {
                event.preventDefault();
                take(offer);
              }}
            >
              <code>{offer.text}</code> <small>{offer.note}</small>
            </li>
          ))}
        </ul>
      </div>
      {!isLive && <button className="main">Find</button>}
      {!isLive && text.trim() !== value.trim() && <small>Not applied yet: press Enter.</small>}
    </form>
  );
}

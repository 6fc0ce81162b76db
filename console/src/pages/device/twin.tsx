/** The three parts of a twin, side by side, and how they came to be. */

import { useState } from 'react';

import { ask, part, word } from '../../api/ask';
import { useChanges } from '../../api/feed';
import { useAsk, useDo } from '../../api/hooks';
import { isEqual, isObject, parseField } from '../../api/json';
import type { Device, Json, JsonObject, LiveEvent, Section, Twin } from '../../api/types';
import { to } from '../../route';
import { useMay } from '../../session';
import { Ago, Empty, Panel, Request, Trouble } from '../../ui/basics';

const OFTEN_MS = 3_000;

const PARTS: { section: Section; title: string; about: string }[] = [
  { section: 'tags', title: 'Tags', about: 'What people say of the device. It does not see them.' },
  { section: 'desired', title: 'Desired', about: 'What the device shall be like.' },
  { section: 'reported', title: 'Reported', about: 'What the device says it is like.' },
];

export function TwinParts({ device }: { device: Device }) {
  const { id } = device;
  const may = useMay();
  const asked = { path: `/api/v1/devices/${part(id)}/twin` };
  const { body: twin, problem, again } = useAsk<Twin>(asked, OFTEN_MS);
  return (
    <>
      <Trouble problem={problem} />
      <div className="columns">
        {twin &&
          PARTS.map(({ section, title, about }) => (
            <Part
              key={section}
              {...{ id, section, title, about, again }}
              values={twin[section]}
              version={twin.versions[section]}
              at={twin.updated_at[section]}
              other={section === 'desired' ? twin.reported : undefined}
              isOpen={section !== 'reported' && may('twins:write')}
            />
          ))}
      </div>
      <Request asked={asked} command={`holdfast device twin ${word(id)}`} />
      <History device={device} />
    </>
  );
}

interface PartProps {
  id: string;
  section: Section;
  title: string;
  about: string;
  values: JsonObject;
  version: number;
  at: string | null | undefined;
  /** What the device reports of the same. */
  other: JsonObject | undefined;
  isOpen: boolean;
  again: () => void;
}

const pretty = (value: Json) => JSON.stringify(value, null, 2);

function Part({ id, section, title, about, values, version, at, other, isOpen, again }: PartProps) {
  const [isEdited, setEdited] = useState(false);
  const missing = other ? unmet(values, other) : [];
  return (
    <Panel
      title={title}
      beside={
        isOpen &&
        !isEdited && (
          <button type="button" onClick={() => setEdited(true)}>
            Edit<span className="unseen"> {title}</span>
          </button>
        )
      }
    >
      <p className="dim">
        Version {version}
        {at && (
          <>
            , <Ago at={at} />
          </>
        )}
        . {about}
      </p>
      {isEdited ? (
        <Editor
          {...{ id, section, values, version }}
          close={() => {
            setEdited(false);
            again();
          }}
        />
      ) : (
        <pre tabIndex={0}>{pretty(values)}</pre>
      )}
      {missing.length > 0 && <p>Not reported like this yet: {missing.join(', ')}</p>}
    </Panel>
  );
}

/** Paths of what is desired and not reported so. */
export function unmet(desired: JsonObject, reported: JsonObject, before = ''): string[] {
  return Object.entries(desired).flatMap(([name, value]) => {
    const [path, is] = [before + name, reported[name]];
    if (isObject(value) && isObject(is)) return unmet(value, is, `${path}.`);
    return isEqual(value, is) ? [] : [path];
  });
}

interface EditorProps {
  id: string;
  section: Section;
  values: JsonObject;
  version: number;
  close: () => void;
}

/** Writes only over the version that was read. */
function Editor({ id, section, values, version, close }: EditorProps) {
  // What was there when somebody began; `values` goes on by itself.
  const [begun, setBegun] = useState({ values, version });
  const [text, setText] = useState(pretty(values));
  const save = useDo(async () => {
    const body = parseField('The text', text);
    const path = `/api/v1/devices/${part(id)}/twin/${section}`;
    await ask({ method: 'PUT', path, body, headers: { 'If-Match': `"${begun.version}"` } });
    close();
  });
  const isBehind = begun.version !== version;
  return (
    <form
      onSubmit={(event) => {
        event.preventDefault();
        void save.run();
      }}
    >
      <textarea
        aria-label={`${section} as JSON`}
        rows={Math.min(24, text.split('\n').length + 2)}
        spellCheck={false}
        value={text}
        onChange={(event) => setText(event.target.value)}
      />
      {isBehind && (
        <div className="trouble" role="alert">
          <p>Somebody else has changed it meanwhile. It is now:</p>
          <pre tabIndex={0}>{pretty(values)}</pre>
          <button type="button" onClick={() => setBegun({ values, version })}>
            Keep my text, and write it over this
          </button>{' '}
          <button
            type="button"
            onClick={() => {
              setBegun({ values, version });
              setText(pretty(values));
            }}
          >
            Begin again from this
          </button>
        </div>
      )}
      {!(isBehind && save.problem?.status === 412) && <Trouble problem={save.problem} />}
      <footer>
        <button type="button" onClick={close}>
          Cancel
        </button>
        <button className="main" disabled={save.isBusy || isBehind}>
          Save
        </button>
      </footer>
    </form>
  );
}

/** What a change has left otherwise than the one before. */
function changed(event: LiveEvent, before: LiveEvent | undefined): string {
  const [now, then] = [(event.body ?? {}) as JsonObject, (before?.body ?? {}) as JsonObject];
  const names = [...new Set([...unmet(now, then), ...unmet(then, now)])];
  return names.length > 0 ? names.join(', ') : 'the same again';
}

function History({ device }: { device: Device }) {
  const may = useMay();
  const { events, problem } = useChanges(device, 'twin');
  return (
    <Panel title="Changes" beside={may('audit:read') && <a href={to(['devices', device.id], { show: 'audit' })}>Who did it</a>}>
      <Trouble problem={problem} />
      {events?.length === 0 && <Empty>None among the last changes of its shard.</Empty>}
      <ol className="timeline">
        {events?.map((event, at) => {
          const before = events.slice(at + 1).find(({ section }) => section === event.section);
          return (
            <li key={event.version}>
              <Ago at={event.time} /> {event.section}, version {event.section_version}: {changed(event, before)}
              <details>
                <summary>As it was then</summary>
                <pre tabIndex={0}>{pretty(event.body ?? {})}</pre>
              </details>
            </li>
          );
        })}
      </ol>
    </Panel>
  );
}

/** The three sections of a twin, their editor and their change history. */

import { useState } from 'react';

import { encodeSegment, request, shellQuote } from '../../api/client';
import { useChanges } from '../../api/feed';
import { useAction, useQuery } from '../../api/hooks';
import { isEqual, isObject, parseField } from '../../api/json';
import type { Device, Json, JsonObject, LiveEvent, Section, Twin } from '../../api/types';
import { to } from '../../route';
import { usePermissions } from '../../session';
import { Empty, ErrorMessage, Panel, RelativeTime, RequestCommands } from '../../ui/basics';
import { ModelProperties } from './model';

const POLL_MS = 3_000;

const SECTIONS: { section: Section; title: string; about: string }[] = [
  { section: 'tags', title: 'Tags', about: 'Metadata that is not visible to the device.' },
  { section: 'desired', title: 'Desired', about: 'The target state of the device.' },
  { section: 'reported', title: 'Reported', about: 'The state reported by the device.' },
];

export function TwinSections({ device }: { device: Device }) {
  const { id } = device;
  const can = usePermissions();
  const apiRequest = { path: `/api/v1/devices/${encodeSegment(id)}/twin` };
  const { body: twin, problem, refresh } = useQuery<Twin>(apiRequest, POLL_MS);
  return (
    <>
      <ErrorMessage problem={problem} />
      {twin && <ModelProperties twin={twin} refresh={refresh} />}
      <div className="columns">
        {twin &&
          SECTIONS.map(({ section, title, about }) => (
            <SectionPanel
              key={section}
              {...{ id, section, title, about, refresh }}
              values={twin[section]}
              version={twin.versions[section]}
              at={twin.updated_at[section]}
              other={section === 'desired' ? twin.reported : undefined}
              isEditable={section !== 'reported' && can('twins:write')}
            />
          ))}
      </div>
      <RequestCommands apiRequest={apiRequest} command={`holdfast device twin ${shellQuote(id)}`} />
      <History device={device} />
    </>
  );
}

interface SectionPanelProps {
  id: string;
  section: Section;
  title: string;
  about: string;
  values: JsonObject;
  version: number;
  at: string | null | undefined;
  /** The reported properties to compare with. */
  other: JsonObject | undefined;
  isEditable: boolean;
  refresh: () => void;
}

const pretty = (value: Json) => JSON.stringify(value, null, 2);

function SectionPanel({ id, section, title, about, values, version, at, other, isEditable, refresh }: SectionPanelProps) {
  const [isEdited, setEdited] = useState(false);
  const missing = other ? differingPaths(values, other) : [];
  return (
    <Panel
      title={title}
      headerActions={
        isEditable &&
        !isEdited && (
          <button type="button" onClick={() => setEdited(true)}>
            Edit<span className="visually-hidden"> {title}</span>
          </button>
        )
      }
    >
      <p className="dim">
        Version {version}
        {at && (
          <>
            , <RelativeTime at={at} />
          </>
        )}
        . {about}
      </p>
      {isEdited ? (
        <Editor
          {...{ id, section, values, version }}
          close={() => {
            setEdited(false);
            refresh();
          }}
        />
      ) : (
        <pre tabIndex={0}>{pretty(values)}</pre>
      )}
      {missing.length > 0 && <p>Differs from the reported state: {missing.join(', ')}</p>}
    </Panel>
  );
}

/** The paths of desired properties whose reported value differs. */
export function differingPaths(desired: JsonObject, reported: JsonObject, before = ''): string[] {
  return Object.entries(desired).flatMap(([name, value]) => {
    const [path, is] = [before + name, reported[name]];
    // An acknowledgement of IoT Plug and Play.
    if (isObject(is) && is.ac === 200 && isEqual(value, is.value)) return [];
    if (isObject(value) && isObject(is)) return differingPaths(value, is, `${path}.`);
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

/** Saves with `If-Match`, so that a concurrent change is not overwritten. */
function Editor({ id, section, values, version, close }: EditorProps) {
  // The snapshot that the edit is based on; `values` continues to be polled.
  const [base, setBase] = useState({ values, version });
  const [text, setText] = useState(pretty(values));
  const save = useAction(async (force?: boolean) => {
    const body = parseField('The document', text);
    const path = `/api/v1/devices/${encodeSegment(id)}/twin/${section}`;
    await request({ method: 'PUT', path, query: { force }, body, headers: { 'If-Match': `"${base.version}"` } });
    close();
  });
  const isStale = base.version !== version;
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
      {isStale && (
        <div className="error" role="alert">
          <p>This section was changed while you were editing it. Current value:</p>
          <pre tabIndex={0}>{pretty(values)}</pre>
          <button type="button" onClick={() => setBase({ values, version })}>
            Keep my changes
          </button>{' '}
          <button
            type="button"
            onClick={() => {
              setBase({ values, version });
              setText(pretty(values));
            }}
          >
            Discard my changes
          </button>
        </div>
      )}
      {!(isStale && save.problem?.status === 412) && <ErrorMessage problem={save.problem} />}
      <footer>
        <button type="button" onClick={close}>
          Cancel
        </button>
        {save.problem?.kind === 'model-mismatch' && (
          <button type="button" onClick={() => void save.run(true)}>
            Save anyway
          </button>
        )}
        <button className="main" disabled={save.isBusy || isStale}>
          Save
        </button>
      </footer>
    </form>
  );
}

/** The properties that differ from the previous version. */
function changed(event: LiveEvent, before: LiveEvent | undefined): string {
  const [now, then] = [(event.body ?? {}) as JsonObject, (before?.body ?? {}) as JsonObject];
  const names = [...new Set([...differingPaths(now, then), ...differingPaths(then, now)])];
  return names.length > 0 ? names.join(', ') : 'no changes';
}

function History({ device }: { device: Device }) {
  const can = usePermissions();
  const { events, problem } = useChanges(device, 'twin');
  return (
    <Panel title="Changes" headerActions={can('audit:read') && <a href={to(['devices', device.id], { show: 'audit' })}>Audit log</a>}>
      <ErrorMessage problem={problem} />
      {events?.length === 0 && <Empty>No updates to this twin in the shard&apos;s recent changes.</Empty>}
      <ol className="timeline">
        {events?.map((event, at) => {
          const before = events.slice(at + 1).find(({ section }) => section === event.section);
          return (
            <li key={event.version}>
              <RelativeTime at={event.time} /> {event.section}, version {event.section_version}: {changed(event, before)}
              <details>
                <summary>Show this version</summary>
                <pre tabIndex={0}>{pretty(event.body ?? {})}</pre>
              </details>
            </li>
          );
        })}
      </ol>
    </Panel>
  );
}

/** The settings and the logs of an edge. */

import { useLayoutEffect, useRef, useState } from 'react';

import { encodeSegment, request } from '../api/client';
import type { Edge, EdgeLog } from '../api/types';
import type { Tone } from '../ui/basics';
import { Action, Badge, Field, FormDialog, formValue, Panel, Select } from '../ui/basics';
import { Table } from '../ui/table';

const TONES: Record<string, Tone> = { applied: 'good', pending: 'busy', reverted: 'bad', unsupported: 'warn' };
const KEYS = ['buffer_bytes', 'rate_bytes', 'offline_max', 'high', 'low', 'local'];

const pathOf = ({ name }: Edge, rest: string) => `/api/v1/edges/${encodeSegment(name)}/${rest}`;

export function EdgeSettings({ edge, canChange, refresh }: { edge: Edge; canChange: boolean; refresh: () => void }) {
  const [edited, setEdited] = useState<Record<string, string>>();
  const { settings } = edge;
  // A change after a revert starts from the values that the edge has kept.
  const edit = () =>
    setEdited(Object.fromEntries((settings?.items ?? []).map(({ key, value, source, requested }) => [key, (settings?.state !== 'reverted' ? requested : source === 'upstream' ? value : '') ?? ''])));
  return (
    <Panel title={`Settings of ${edge.name}`} headerActions={canChange && (<button type="button" onClick={edit}>Change settings</button>)}>
      {settings && (
        <p role="status">
          <Badge tone={TONES[settings.state] ?? 'plain'}>{settings.state}</Badge> {settings.on_trial ? 'On trial: the edge reverts the change if it fails.' : settings.reason}
        </p>
      )}
      <Table label="Settings" rows={settings?.items ?? []} id={({ key }) => key} empty="The edge has not reported its settings."
        columns={[
          { title: 'Key', cell: ({ key }) => key },
          { title: 'In effect', cell: ({ value }) => value ?? '–' },
          { title: 'Source', cell: ({ source }) => source ?? '–' },
          { title: 'Requested', cell: ({ requested }) => requested ?? '–' },
        ]}
      />
      {edited && (
        <FormDialog title={`Settings of ${edge.name}`} submitLabel="Save" close={() => setEdited(undefined)}
          action={async (data) => {
            const changed = KEYS.filter((key) => formValue(data, key) !== (edited[key] ?? ''));
            // Saving without a change sends the same values again, which ends the state `reverted`.
            const values = Object.fromEntries((changed.length ? changed : KEYS).map((key) => [key, formValue(data, key) || null]));
            await request({ method: 'PATCH', path: pathOf(edge, 'settings'), body: { values } });
            refresh();
          }}
        >
          {KEYS.map((key) => (
            <Field key={key} label={key} hint="Empty: the value in the edge's file">
              <input name={key} defaultValue={edited[key] ?? ''} />
            </Field>
          ))}
        </FormDialog>
      )}
    </Panel>
  );
}

/** Reads only on request, because each read uses the uplink and is audited. */
export function EdgeLogs({ edge }: { edge: Edge }) {
  const [source, setSource] = useState('');
  const [lines, setLines] = useState<string[]>();
  const output = useRef<HTMLPreElement>(null);
  useLayoutEffect(() => {
    output.current?.scrollTo({ top: output.current.scrollHeight });
  }, [lines]);
  const sources: [query: string, label: string][] = [
    ['', 'Node'],
    ['previous=true', 'Node, before its last start'],
    ['agent=true', 'Module agent'],
    ...edge.modules.flatMap(({ name }): [string, string][] => [
      [`module=${encodeURIComponent(name)}`, `Module ${name}`],
      [`module=${encodeURIComponent(name)}&previous=true`, `Module ${name}, before its last failure`],
    ]),
  ];
  const choose = (value: string) => {
    setSource(value);
    setLines(undefined);
  };
  const read = async () => setLines((await request<EdgeLog>({ path: pathOf(edge, 'logs'), query: Object.fromEntries(new URLSearchParams(source)) })).body.lines);
  return (
    <Panel title={`Logs of ${edge.name}`} headerActions={<Select label="Log" value={source} options={sources} set={choose} />}>
      <Action action={read}>Read the last lines</Action>
      {lines && <pre ref={output} tabIndex={0}>{lines.join('\n') || 'The log is empty.'}</pre>}
    </Panel>
  );
}

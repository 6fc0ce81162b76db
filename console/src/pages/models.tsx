/** Device models with their fields and mismatches, and payload decoders. */

import { useState } from 'react';

import { encodeSegment, request, requestWithoutTimeout } from '../api/client';
import { useQuery } from '../api/hooks';
import { isObject, parseField } from '../api/json';
import type { Decoders as DecoderList, DecoderTest, Model, ModelReport, Models as ModelList } from '../api/types';
import { plural, short } from '../format';
import { to, useQueryParam } from '../route';
import { usePermissions } from '../session';
import { Action, Badge, ErrorMessage, Field, FormDialog, formValue, Panel, RelativeTime, TextFilter, View } from '../ui/basics';
import { emptyText, Table } from '../ui/table';
import { ReportedWrites, StandingAssignments } from './model-adoption';

const PATH = '/api/v1/models';
const INCOMPLETE = ' The result covers only the first devices.';

export function Models() {
  const canWrite = usePermissions()('twins:write');
  const models = useQuery<ModelList>({ path: PATH });
  const [selected] = useQueryParam('model');
  const [search, setSearch] = useQueryParam('search');
  const matches = ({ id, display_name }: Model) => `${id} ${display_name ?? ''}`.toLowerCase().includes(search.toLowerCase());
  const [isAdding, setAdding] = useState(false);
  const add = async (data: FormData) => {
    const body = parseField('The interface', formValue(data, 'document'));
    const id = isObject(body) && body['@id'];
    if (typeof id !== 'string') throw new Error('Paste one interface with an @id. For several, use `holdfast model put`.');
    await request({ method: 'PUT', path: `${PATH}/${encodeSegment(id)}`, body });
    models.refresh();
  };
  const remove = (id: string) => request({ method: 'DELETE', path: `${PATH}/${encodeSegment(id)}` }).then(models.refresh);
  const enforce = (id: string, enforcement: Model['enforcement']) =>
    request({ method: 'PUT', path: `${PATH}/${encodeSegment(id)}/settings`, body: { enforcement } }).then(models.refresh);
  const enforcementCell = ({ id, enforcement }: Model) => (
    <>
      <Badge tone={enforcement === 'report' ? 'warn' : 'good'}>{enforcement === 'report' ? 'reported' : 'rejected'}</Badge>{' '}
      {canWrite && enforcement === 'report' && (
        <Action action={() => enforce(id, 'enforce')} confirmText={`Desired properties, method calls, jobs and configurations that contradict ${id} will fail.`}>Enforce</Action>
      )}
      {canWrite && enforcement !== 'report' && <Action action={() => enforce(id, 'report')}>Only report</Action>}
    </>
  );
  return (
    <View title="Models" apiRequest={{ path: PATH }} command="holdfast model list" problem={models.problem}>
      {models.body?.items.some(({ id }) => id === selected) && <ModelDetails id={selected} />}
      <Panel title="Device models" headerActions={canWrite && (<button type="button" onClick={() => setAdding(true)}>New model</button>)}>
        <p className="bar">
          <TextFilter label="Search" hint="id or name" value={search} set={setSearch} />
        </p>
        <Table
          label="Models"
          rows={models.body?.items.filter(matches) ?? []}
          id={({ id }) => id}
          empty={emptyText(models, search ? 'No model matches.' : 'The tenant has no models. A DTDL model adds units, forms and validation.')}
          columns={[
            { title: 'Model', cell: ({ id }) => <a href={to(['models'], { model: id })}>{id}</a> },
            { title: 'Fleet', cell: ({ id }) => <a href={to(['dashboards', 'model', id])}>Dashboard</a> },
            { title: 'Name', cell: ({ display_name }) => display_name ?? '–' },
            { title: 'Telemetry', cell: ({ telemetry }) => telemetry, isNumeric: true },
            { title: 'Properties', cell: ({ properties }) => properties, isNumeric: true },
            { title: 'Commands', cell: ({ commands }) => commands, isNumeric: true },
            { title: 'Contradicting writes', cell: enforcementCell },
            { title: 'Uploaded', cell: ({ updated_at }) => <RelativeTime at={updated_at} /> },
            { title: 'Actions', cell: ({ id }) => canWrite && (<Action action={() => remove(id)} confirmText={`Devices of ${id} will lose their units, forms and validation.`}>Delete</Action>) },
          ]}
        />
      </Panel>
      <StandingAssignments models={models.body?.items ?? []} />
      <Decoders />
      {isAdding && (
        <FormDialog title="New model" submitLabel="Upload" close={() => setAdding(false)} action={add}>
          <Field label="Interface" hint="DTDL v2 or v3">
            <textarea name="document" rows={14} required spellCheck={false} />
          </Field>
        </FormDialog>
      )}
    </View>
  );
}

function ModelDetails({ id }: { id: string }) {
  const path = `${PATH}/${encodeSegment(id)}`;
  const model = useQuery<Model>({ path, query: { format: 'summary' } });
  const report = useQuery<ModelReport>({ path: `${path}/report`, query: { from: '-1h' } });
  return (
    <>
      <Panel title={`Fields of ${id}`} headerActions={<a href={to(['devices'], { where: `model = '${id}'` })}>Devices</a>}>
        <ErrorMessage problem={model.problem} />
        <Table
          label="Fields"
          rows={model.body?.fields ?? []}
          id={({ path }) => path}
          empty={emptyText(model, 'The model has no contents.')}
          columns={[
            { title: 'Field', cell: ({ path }) => path },
            { title: 'Name', cell: ({ display_name }) => display_name ?? '–' },
            { title: 'Kind', cell: ({ kind, writable }) => (writable ? `writable ${kind}` : kind) },
            { title: 'Schema', cell: ({ schema }) => schema },
            { title: 'Unit', cell: ({ unit_symbol }) => unit_symbol ?? '–' },
          ]}
        />
      </Panel>
      <ReportedWrites id={id} />
      <Panel title="Telemetry mismatches in the last hour">
        <ErrorMessage problem={report.problem} />
        {report.body && (
          <p>
            {plural(report.body.messages, 'message')} from {plural(report.body.devices, 'device')}: {report.body.mismatched} mismatched,{' '}
            {report.body.undecodable} undecodable.{!report.body.is_complete && INCOMPLETE}
          </p>
        )}
        <Table
          label="Mismatches"
          rows={report.body?.fields ?? []}
          id={({ field, kind }) => `${kind} ${field}`}
          empty={emptyText(report, 'No field differs from the model.')}
          columns={[
            { title: 'Field', cell: ({ field }) => field },
            { title: 'Mismatch', cell: ({ kind }) => kind.replaceAll('_', ' ') },
            { title: 'Messages', cell: ({ count }) => count, isNumeric: true },
            { title: 'Devices', cell: ({ devices }) => devices, isNumeric: true },
            { title: 'Example', cell: ({ device }) => <a href={to(['devices', device], { show: 'telemetry' })}>{device}</a> },
            { title: 'Detail', cell: ({ detail }) => detail },
          ]}
        />
      </Panel>
    </>
  );
}

function Decoders() {
  const decoders = useQuery<DecoderList>({ path: '/api/v1/decoders' });
  const [result, setResult] = useState<DecoderTest>();
  const test = async (name: string) =>
    setResult((await requestWithoutTimeout<DecoderTest>({ path: `/api/v1/decoders/${encodeSegment(name)}/test`, query: { from: '-1h' } })).body);
  return (
    <Panel title="Payload decoders" headerActions={<Action action={() => test('*')}>Test all</Action>}>
      <ErrorMessage problem={decoders.problem} />
      <Table
        label="Decoders"
        rows={decoders.body?.items ?? []}
        id={({ name }) => name}
        empty={emptyText(decoders, 'CBOR and SenML are decoded by their content type. Other messages need a decoder, which the CLI creates.')}
        columns={[
          { title: 'Decoder', cell: ({ name }) => name },
          { title: 'Format', cell: ({ format, message }) => `${format} ${message ?? ''}` },
          { title: 'Messages', cell: ({ where }) => (where ? <code>{where}</code> : 'all') },
          { title: 'Actions', cell: ({ name }) => <Action action={() => test(name)}>Test</Action> },
        ]}
      />
      <p role="status">{result && `Last hour: ${result.decoded} decoded, ${result.failed} failed.${result.is_complete ? '' : INCOMPLETE}`}</p>
      {result && (
        <Table
          label="Decoded examples"
          rows={result.examples}
          id={({ device, seq }) => `${seq} ${device}`}
          empty="No stored message was selected."
          columns={[
            { title: 'Device', cell: ({ device }) => device },
            { title: 'Sequence', cell: ({ seq }) => seq, isNumeric: true },
            { title: 'Result', cell: ({ decoded, decode_error }) => decode_error ?? <code>{short(decoded)}</code> },
          ]}
        />
      )}
    </Panel>
  );
}

/** The standing assignments of models, and the writes that a model has reported. */

import { useState } from 'react';

import { encodeSegment, request } from '../api/client';
import { useQuery } from '../api/hooks';
import { isObject } from '../api/json';
import type { AuditRecord, Model, ModelAssignment, ModelAssignments } from '../api/types';
import { count } from '../format';
import { to } from '../route';
import { usePermissions } from '../session';
import { Action, Code, ErrorMessage, Field, FormDialog, formValue, Panel, RelativeTime } from '../ui/basics';
import { emptyText, Table } from '../ui/table';

const PATH = '/api/v1/model-assignments';
const REFRESH_MS = 10_000;
const REPORTED_MAX = 20;

export function StandingAssignments({ models }: { models: Model[] }) {
  const canWrite = usePermissions()('twins:write');
  const assignments = useQuery<ModelAssignments>({ path: PATH });
  const [isAdding, setAdding] = useState(false);
  const [warnings, setWarnings] = useState<string[]>([]);
  const add = async (data: FormData) => {
    const path = `/api/v1/models/${encodeSegment(formValue(data, 'model'))}/assign`;
    // The cluster continues with the devices beyond the first page.
    const { body } = await request<ModelAssignment>({ method: 'POST', path, body: { where: formValue(data, 'where'), standing: true } });
    setWarnings(body.warnings ?? []);
    assignments.refresh();
  };
  const remove = (id: string) => request({ method: 'DELETE', path: `${PATH}/${encodeSegment(id)}` }).then(assignments.refresh);
  return (
    <Panel title="Standing assignments" headerActions={canWrite && models.length > 0 && (<button type="button" onClick={() => setAdding(true)}>New assignment</button>)}>
      <ErrorMessage problem={assignments.problem} />
      {warnings.map((text) => <p key={text} className="notice" role="status"><Code text={text} /></p>)}
      <Table
        label="Standing assignments"
        rows={assignments.body?.items ?? []}
        id={({ id }) => id}
        empty={emptyText(assignments, 'A standing assignment gives a model to every device that satisfies a condition, now or later.')}
        columns={[
          { title: 'Devices', cell: ({ where }) => <a href={to(['devices'], { where })}><code>{where}</code></a> },
          { title: 'Model', cell: ({ model }) => model },
          { title: 'Assigned', cell: ({ updated_at }) => <RelativeTime at={updated_at} /> },
          { title: 'Actions', cell: ({ id, model }) => canWrite && (<Action action={() => remove(id)} confirmText={`The devices of this condition will lose ${model}.`}>Delete</Action>) },
        ]}
      />
      {isAdding && (
        <FormDialog title="New assignment" submitLabel="Assign" close={() => setAdding(false)} action={add}>
          <Field label="Model" hint="An enforced model rejects the writes that it does not declare">
            <select name="model">{models.map(({ id, enforcement }) => <option key={id} value={id}>{id} ({enforcement === 'report' ? 'only reports' : 'enforced'})</option>)}</select>
          </Field>
          <Field label="Condition" hint="Such as tags.kind = 'pump'. Announced models, explicit assignments and newer conditions take precedence">
            <input name="where" required spellCheck={false} />
          </Field>
        </FormDialog>
      )}
    </Panel>
  );
}

export function ReportedWrites({ id }: { id: string }) {
  const canRead = usePermissions()('audit:read');
  const query = { object: `mismatch ${id}`, since: '-7d', order: 'desc', limit: REPORTED_MAX };
  const records = useQuery<{ items: AuditRecord[] }>(canRead ? { path: '/api/v1/audit', query } : null, REFRESH_MS);
  if (!canRead) return null;
  const mismatches = (after: unknown) => (isObject(after) ? Object.entries(after).map(([path, kind]) => `${path} (${typeof kind === 'string' ? kind.replaceAll('_', ' ') : '?'})`).join(', ') : '–');
  return (
    <Panel title="Latest reported writes">
      <ErrorMessage problem={records.problem} />
      <Table
        label="Reported writes"
        rows={records.body?.items ?? []}
        id={({ chain, seq }) => `${chain} ${seq}`}
        empty={emptyText(records, 'No contradicting write was accepted in the last seven days.')}
        columns={[
          { title: 'Mismatch', cell: ({ after }) => mismatches(after) },
          { title: 'Request', cell: ({ what }) => what },
          { title: 'Caller', cell: ({ name, who }) => name || who },
          { title: 'Requests', cell: (it) => count(it.count), isNumeric: true },
          { title: 'Last', cell: ({ until }) => <RelativeTime at={until} /> },
        ]}
      />
    </Panel>
  );
}

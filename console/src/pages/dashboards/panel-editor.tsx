/** Edits a panel as a form or as SQL, with a preview. */

import { useState } from 'react';

import { usePoll, useQuery } from '../../api/hooks';
import type { DashboardPanel, Models, PanelForm } from '../../api/types';
import type { TimeRange } from '../../time-range';
import { ErrorMessage, Field, FormDialog, formValue, Select } from '../../ui/basics';
import { SqlEditor } from '../sql/editor';
import { PANEL_TYPES } from '../sql/result';
import { loadFleetSchema } from './fleet-schema';
import { PanelView } from './panel';
import { AGGREGATES, formQuery, twinValue } from './queries';
import { TitleField } from './store';

const EMPTY_FORM: PanelForm = { model: '', field: '', aggregate: 'avg', group: '', latitude: '', longitude: '' };
const NEW_PANEL: DashboardPanel = { title: '', type: 'time_series', query: '', form: EMPTY_FORM };
const WIDTHS = [['', 'Automatic'], ['3', 'Quarter'], ['4', 'Third'], ['6', 'Half'], ['8', 'Two thirds'], ['12', 'Full']] as const;

interface Props {
  panel?: DashboardPanel;
  range: TimeRange;
  save: (panel: DashboardPanel) => Promise<unknown>;
  close: () => void;
}

export function PanelEditor({ panel: initial = NEW_PANEL, range, save, close }: Props) {
  const [draft, setDraft] = useState(initial);
  const [form, setForm] = useState(initial.form ?? EMPTY_FORM);
  // A query that was edited in a file no longer matches its form.
  const [isForm, setIsForm] = useState(formQuery(initial.type, form) === initial.query);
  const [previewed, setPreviewed] = useState(initial.query);
  const change = (changes: Partial<DashboardPanel>) => setDraft({ ...draft, ...changes });
  const query = isForm ? formQuery(draft.type, form) : draft.query;
  const editSql = () => {
    change({ query: query || draft.query });
    setPreviewed(query);
    setIsForm(false);
  };
  const submit = async (data: FormData) => {
    if (!query.trim()) throw new Error(isForm ? 'Select the fields to show.' : 'Enter a query.');
    await save({ ...draft, title: formValue(data, 'title'), query, form: isForm ? form : undefined });
  };
  return (
    <FormDialog title={initial === NEW_PANEL ? 'Add panel' : 'Edit panel'} submitLabel="Save" close={close} action={submit}>
      <div className="form-grid">
        <TitleField title={initial.title} />
        <Select label="Type" value={draft.type} options={PANEL_TYPES} set={(type) => change({ type: type as DashboardPanel['type'] })} />
        <Select label="Width" value={String(draft.width ?? '')} options={WIDTHS} set={(width) => change({ width: Number(width) || undefined })} />
        <Field label="Unit">
          <input value={draft.unit ?? ''} maxLength={24} onChange={(event) => change({ unit: event.target.value || undefined })} />
        </Field>
      </div>
      <p className="segments">
        <button type="button" aria-pressed={isForm} onClick={() => setIsForm(true)}>Form</button>
        <button type="button" aria-pressed={!isForm} onClick={editSql}>SQL</button>
      </p>
      {isForm ? (
        <QueryForm type={draft.type} form={form} setForm={setForm} />
      ) : (
        <>
          <SqlEditor text={query} setText={(query) => change({ query })} run={() => setPreviewed(query)} />
          <p className="bar">
            <button type="button" onClick={() => setPreviewed(query)}>Run</button>
            <small><code>$__timeFilter(time)</code> and <code>$__timeGroup(time, $__interval)</code> follow the time range.</small>
          </p>
        </>
      )}
      {(isForm ? query : previewed) && <PanelView panel={{ ...draft, title: 'Preview', query: isForm ? query : previewed }} range={range} />}
    </FormDialog>
  );
}

function QueryForm({ type, form, setForm }: { type: DashboardPanel['type']; form: PanelForm; setForm: (form: PanelForm) => void }) {
  const { body: schema, problem, isLoading } = usePoll(form.model, loadFleetSchema);
  const models = useQuery<Models>({ path: '/api/v1/models' }).body?.items ?? [];
  const fields = schema?.fields.map(({ sql, title, unit }) => [sql, unit ? `${title} (${unit})` : title] as const) ?? [];
  const twin = schema?.twinPaths.map((path) => [twinValue(path), path] as const) ?? [];
  const select = (key: keyof PanelForm, label: string, options: readonly (readonly [string, string])[]) => <Select label={label} value={form[key]} options={options} set={(value) => setForm({ ...(key === 'model' ? EMPTY_FORM : form), [key]: value })} />;
  const prompt = ['', isLoading ? 'Loading …' : 'Select …'] as const;
  const coordinates = [prompt, ...fields, ...twin.map(([sql, path]) => [`TRY_CAST(${sql} AS double)`, path] as const)];
  return (
    <div className="form-grid">
      {select('model', 'Model', [['', 'All devices'], ...models.map(({ id, display_name }) => [id, display_name ? `${display_name} (${id})` : id] as const)])}
      {type === 'map' ? select('latitude', 'Latitude', coordinates) : select('field', 'Field', [prompt, ...fields])}
      {type === 'map' ? select('longitude', 'Longitude', coordinates) : select('aggregate', 'Aggregate', AGGREGATES)}
      {type === 'time_series' && select('group', 'Group by', [['', 'None'], ['t.device', 'device'], ...twin])}
      {type === 'table' && select('group', 'Group by', [['', 'device'], ...twin])}
      <ErrorMessage problem={problem} />
    </div>
  );
}

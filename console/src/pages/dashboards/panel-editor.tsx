/** Edits a panel as a form or as SQL, with a preview. */

import { useState } from 'react';

import { useCharts } from '../../api/charts';
import { useAction, useQuery } from '../../api/hooks';
import type { DashboardPanel, Models, PanelForm } from '../../api/types';
import type { TimeRange } from '../../time-range';
import { ErrorMessage, Field, FormDialog, formValue, Select } from '../../ui/basics';
import { SqlEditor } from '../sql/editor';
import { PANEL_TYPES } from '../sql/result';
import { ANY_MODEL, NO_MODEL, useTwinPaths } from './fleet-twins';
import { AGGREGATES, EMPTY_FORM, formPanel, isComplete, resolveForm, withoutSignature } from './form';
import { usePanelForm } from './old-form';
import { PanelView } from './panel';
import { TitleField } from './store';

const NEW_PANEL: DashboardPanel = { title: '', type: 'time_series', query: '' };
const HINTS: Record<string, string> = {
  sum: 'Adds up the latest value of each device in the time range.',
  last: 'Averages the latest value of each device in the time range.',
};
const WIDTHS = [['', 'Automatic'], ['3', 'Quarter'], ['4', 'Third'], ['6', 'Half'], ['8', 'Two thirds'], ['12', 'Full']] as const;

interface Props {
  panel?: DashboardPanel;
  range: TimeRange;
  save: (panel: DashboardPanel) => Promise<unknown>;
  close: () => void;
}

export function PanelEditor({ panel = NEW_PANEL, ...props }: Props) {
  const { form, isLoading } = usePanelForm(panel);
  return isLoading ? null : <PanelDialog initial={panel} initialForm={form} {...props} />;
}

function PanelDialog({ initial, initialForm, range, save, close }: Omit<Props, 'panel'> & { initial: DashboardPanel; initialForm?: PanelForm }) {
  const [draft, setDraft] = useState(initial);
  const [form, setForm] = useState(initialForm ?? EMPTY_FORM);
  const [isForm, setIsForm] = useState(initial === NEW_PANEL || initialForm !== undefined);
  const [previewed, setPreviewed] = useState(initial.query);
  const change = (changes: Partial<DashboardPanel>) => setDraft((current) => ({ ...current, ...changes }));
  const { query } = draft;
  const hasFields = isComplete(draft.type, form);
  const editSql = useAction(async () => {
    const text = withoutSignature(isForm && hasFields ? (await resolveForm(draft, form)).query : query);
    change({ query: text });
    setPreviewed(text);
    setIsForm(false);
  });
  const submit = async (data: FormData) => {
    if (isForm ? !hasFields : !query.trim()) throw new Error(isForm ? 'Select the fields to show.' : 'Enter a query.');
    const panel = { ...draft, title: formValue(data, 'title'), form: undefined };
    await save(isForm ? await resolveForm(panel, form) : panel);
  };
  const preview = { ...draft, title: 'Preview', query: previewed, form: undefined };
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
        <button type="button" aria-pressed={!isForm} onClick={() => void editSql.run()}>SQL</button>
      </p>
      <ErrorMessage problem={editSql.problem} />
      {isForm ? (
        <QueryForm type={draft.type} form={form} range={range} setForm={setForm} />
      ) : (
        <>
          <SqlEditor text={query} setText={(query) => change({ query })} run={() => setPreviewed(query)} />
          <p className="bar">
            <button type="button" onClick={() => setPreviewed(query)}>Run</button>
            <small><code>$__timeFilter(time)</code> and <code>$__timeGroup(time, $__interval)</code> follow the time range.</small>
          </p>
        </>
      )}
      {(isForm ? hasFields : previewed) && <PanelView panel={isForm ? formPanel(preview, form, []) : preview} range={range} />}
    </FormDialog>
  );
}

type Option = readonly [value: string, label: string];

function QueryForm({ type, form, range, setForm }: { type: DashboardPanel['type']; form: PanelForm; range: TimeRange; setForm: (form: PanelForm) => void }) {
  const { body, problem, isLoading } = useCharts({ model: form.model || undefined, limit: 0 }, range, 300_000);
  const twins = useTwinPaths(form.model);
  const models = useQuery<Models>({ path: '/api/v1/models' }).body?.items ?? [];
  const fields = body?.fields.map(({ path, title, unit }): Option => [path, unit ? `${title} (${unit})` : title]) ?? [];
  const twin = twins.paths.map((path): Option => [path, path]);
  const select = (key: keyof PanelForm, label: string, options: readonly Option[]) => {
    // The devices may not have sent a saved field in this range.
    const saved: Option[] = options.some(([value]) => value === form[key]) ? [] : [[form[key], form[key]]];
    return <Select label={label} value={form[key]} options={[...options, ...saved]} set={(value) => setForm({ ...(key === 'model' ? EMPTY_FORM : form), [key]: value })} />;
  };
  const prompt: Option = ['', isLoading ? 'Loading …' : 'Select …'];
  // Both coordinates come from telemetry, or both from the twin.
  const longitudes = form.latitude === '' ? [...fields, ...twin] : form.latitude.startsWith('body') ? fields : twin;
  return (
    <>
      <div className="form-grid">
        {select('model', 'Model', [[ANY_MODEL, 'All devices'], ...models.map(({ id, display_name }): Option => [id, display_name ? `${display_name} (${id})` : id]), [NO_MODEL, 'Devices without one']])}
        {type === 'map' ? select('latitude', 'Latitude', [prompt, ...fields, ...twin]) : select('field', 'Field', [prompt, ...fields])}
        {type === 'map' ? select('longitude', 'Longitude', [prompt, ...longitudes]) : select('aggregate', 'Aggregate', AGGREGATES)}
        {type === 'time_series' && select('group', 'Group by', [['', 'None'], ['device', 'device'], ...twin])}
        {type === 'table' && select('group', 'Group by', [['', 'device'], ...twin])}
      </div>
      {type !== 'map' && HINTS[form.aggregate] && <p><small>{HINTS[form.aggregate]}</small></p>}
      <ErrorMessage problem={problem ?? twins.problem} />
    </>
  );
}

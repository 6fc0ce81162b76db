/** Creates and changes saved dashboards without overwriting a concurrent edit. */

import { encodeSegment, Problem, request } from '../../api/client';
import { useQuery } from '../../api/hooks';
import type { Dashboard, DashboardPanel, DashboardSpec, Page } from '../../api/types';
import { to } from '../../route';
import { ErrorMessage, Field, FormDialog, formValue } from '../../ui/basics';

export const DASHBOARDS = '/api/v1/dashboards';

export const dashboardPath = (name: string) => `${DASHBOARDS}/${encodeSegment(name)}`;

/** Without `etag`, the dashboard must not exist. */
export async function saveDashboard(name: string, body: DashboardSpec, etag: string | undefined): Promise<void> {
  try {
    await request({ method: 'PUT', path: dashboardPath(name), body, headers: etag ? { 'If-Match': etag } : { 'If-None-Match': '*' } });
  } catch (error) {
    if (!(error instanceof Problem && error.status === 412)) throw error;
    throw new Error('Another user has changed or deleted this dashboard. Your change was not saved; check the current version and try again.', { cause: error });
  }
}

/** Derives a free name from the title, and opens the dashboard. */
async function createDashboard(spec: DashboardSpec): Promise<void> {
  const taken = new Set((await request<Page<Dashboard>>({ path: DASHBOARDS })).body.items.map(({ name }) => name));
  const stem = spec.title.normalize('NFD').replace(/\p{M}/gu, '').toLowerCase().match(/[a-z0-9]+/g)?.join('-').slice(0, 56) ?? 'dashboard';
  let name = stem;
  for (let number = 2; taken.has(name); number += 1) name = `${stem}-${number}`;
  await saveDashboard(name, spec, undefined);
  location.assign(to(['dashboards', name]));
}

export const TitleField = ({ title }: { title?: string }) => (
  <Field label="Title">
    <input name="title" defaultValue={title} maxLength={120} required />
  </Field>
);

export const NewDashboard = ({ title, panels = [], close }: Partial<DashboardSpec> & { close: () => void }) => (
  <FormDialog title="New dashboard" submitLabel="Create" close={close} action={(data) => createDashboard({ title: formValue(data, 'title'), panels })}>
    <TitleField title={title} />
    <small>Every user of this tenant can view it.</small>
  </FormDialog>
);

export function AddToDashboard({ panel, close }: { panel: DashboardPanel; close: () => void }) {
  const dashboards = useQuery<Page<Dashboard>>({ path: DASHBOARDS });
  const add = async (data: FormData) => {
    const [name, title] = [formValue(data, 'name'), formValue(data, 'title')];
    if (!name) return createDashboard({ title, panels: [{ ...panel, title }] });
    const { body, etag } = await request<Dashboard>({ path: dashboardPath(name) });
    await saveDashboard(name, { ...body, panels: [...body.panels, { ...panel, title }] }, etag);
    location.assign(to(['dashboards', name]));
  };
  return (
    <FormDialog title="Add to dashboard" submitLabel="Add" close={close} action={add}>
      <TitleField />
      <Field label="Dashboard">
        <select name="name">
          <option value="">New dashboard</option>
          {dashboards.body?.items.map(({ name, title }) => <option key={name} value={name}>{title}</option>)}
        </select>
      </Field>
      <ErrorMessage problem={dashboards.problem} />
    </FormDialog>
  );
}

/** A saved dashboard. Each edit is stored at once, on the condition that the version it is based on is still current. */

import { ArrowLeft, ArrowRight, Pencil, Plus, Share2 } from 'lucide-react';
import { useState } from 'react';

import { request, shellQuote } from '../../api/client';
import { useAction, useQuery } from '../../api/hooks';
import type { Dashboard, DashboardPanel, DashboardSpec } from '../../api/types';
import { download } from '../../download';
import { replace, tenant, to, withParams } from '../../route';
import { usePermissions, useSession } from '../../session';
import { useTimeRange } from '../../time-range';
import { Action, Dialog, DialogButton, FormDialog, formValue, IconButton, Placeholder, Secrets, View } from '../../ui/basics';
import { emptyText } from '../../ui/table';
import { TimePicker } from '../../ui/time-picker';
import { ANY_MODEL, useTwinPaths } from './fleet-twins';
import { PanelView } from './panel';
import { PanelEditor } from './panel-editor';
import { dashboardPath, saveDashboard, TitleField } from './store';
import { TagFilters } from './tag-filter';

export function SavedDashboard({ name }: { name: string }) {
  const canWrite = usePermissions()('twins:write');
  const range = useTimeRange('-24h');
  const path = dashboardPath(name);
  const dashboard = useQuery<Dashboard>({ path }, 30_000);
  const { title = name, panels = [] } = dashboard.body ?? {};
  const { tags } = useTwinPaths(ANY_MODEL);
  const [isEditing, setEditing] = useState(false);
  const [edited, setEdited] = useState<DashboardPanel>();
  const save = (changes: Partial<DashboardSpec>) => saveDashboard(name, { title, panels, ...changes }, dashboard.etag).finally(dashboard.refresh);
  const swap = useAction((at: number) => save({ panels: panels.toSpliced(at, 2, ...panels.slice(at, at + 2).reverse()) }));
  // The dashboard may have been reloaded while the editor was open.
  const saveEdited = async (panel: DashboardPanel) => {
    const at = panels.findIndex((current) => JSON.stringify(current) === JSON.stringify(edited));
    if (at < 0) throw new Error('Another user has changed or removed this panel. Your change was not saved.');
    await save({ panels: panels.with(at, panel) });
  };
  const tools = dashboard.body && (
    <>
      <TagFilters model={ANY_MODEL} tags={tags} />
      <TimePicker range={range} />
      <DialogButton label={<><Share2 /> Share</>}>{(close) => <ShareDialog name={name} close={close} />}</DialogButton>
      {canWrite && <button type="button" aria-pressed={isEditing} onClick={() => setEditing(!isEditing)}><Pencil /> Edit</button>}
      {canWrite && <DialogButton className="main" label={<><Plus /> Add panel</>}>{(close) => <PanelEditor range={range} save={(panel) => save({ panels: [...panels, panel] })} close={close} />}</DialogButton>}
    </>
  );
  return (
    <View title={title} tools={tools} apiRequest={{ path }} command={`holdfast dashboard show ${shellQuote(name)}`} problem={dashboard.problem ?? swap.problem}>
      {isEditing && dashboard.body && (
        <div className="bar">
          <DialogButton label="Rename">
            {(close) => (
              <FormDialog title="Rename dashboard" submitLabel="Save" close={close} action={(data) => save({ title: formValue(data, 'title') })}>
                <TitleField title={title} />
              </FormDialog>
            )}
          </DialogButton>
          <Action className="danger" confirmText={`${title} will be deleted for all users.`} action={() => request({ method: 'DELETE', path }).then(() => replace(to(['dashboards'])))}>Delete dashboard</Action>
        </div>
      )}
      {panels.length === 0 && !dashboard.problem && <Placeholder>{emptyText(dashboard, 'This dashboard has no panels yet.')}</Placeholder>}
      <div className="dashboard">
        {panels.map((panel, at) => (
          <PanelView key={at} panel={panel} range={range}>
            {isEditing && (
              <footer>
                <IconButton icon={Pencil} label={`Edit ${panel.title}`} action={() => setEdited(panel)} />
                {at > 0 && <IconButton icon={ArrowLeft} label="Move earlier" action={() => swap.isBusy || swap.run(at - 1)} />}
                {at < panels.length - 1 && <IconButton icon={ArrowRight} label="Move later" action={() => swap.isBusy || swap.run(at)} />}
                <Action className="quiet" confirmText={`The panel ${panel.title} will be removed.`} action={() => save({ panels: panels.toSpliced(at, 1) })}>Remove</Action>
              </footer>
            )}
          </PanelView>
        ))}
      </div>
      {edited && <PanelEditor panel={edited} range={range} save={saveEdited} close={() => setEdited(undefined)} />}
    </View>
  );
}

function ShareDialog({ name, close }: { name: string; close: () => void }) {
  const link = new URL(withParams({ tenant: useSession().tenant ?? tenant() }), location.href).href;
  const save = async (suffix: string, file: string) => download(file, [JSON.stringify((await request({ path: dashboardPath(name) + suffix })).body, null, 2)]);
  return (
    <Dialog title="Share" close={close}>
      <Secrets secrets={[['Link for the users of this tenant, with the time range and the filters', link]]} />
      <footer>
        <Action action={() => save('/grafana', `${name}.grafana.json`)}>Export for Grafana</Action>
        <Action action={() => save('', `${name}.json`)}>Download definition</Action>
        <button type="button" onClick={close}>Close</button>
      </footer>
    </Dialog>
  );
}

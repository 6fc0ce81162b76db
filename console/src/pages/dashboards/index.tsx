/** The list of dashboards: one for each device model, and those that users have saved. */

import { LayoutDashboard, Plus, Shapes } from 'lucide-react';

import { useQuery } from '../../api/hooks';
import type { Dashboard, DeviceCount, Models, Page } from '../../api/types';
import { ago, plural, short } from '../../format';
import { to } from '../../route';
import { usePermissions } from '../../session';
import { DialogButton, Panel, Placeholder, View } from '../../ui/basics';
import { emptyText } from '../../ui/table';
import { NO_MODEL } from './fleet-twins';
import { DASHBOARDS, NewDashboard } from './store';

export function Dashboards() {
  const canWrite = usePermissions()('twins:write');
  const saved = useQuery<Page<Dashboard>>({ path: DASHBOARDS }, 15_000);
  const models = useQuery<Models>({ path: '/api/v1/models' });
  const devices = useQuery<DeviceCount>({ method: 'POST', path: '/api/v1/query', body: { by: ['model'] } });
  const fleets = devices.body?.groups?.map(({ model, count }) => ({ id: model ? short(model) : NO_MODEL, count })) ?? [];
  const tools = canWrite && <DialogButton className="main" label={<><Plus /> New dashboard</>}>{(close) => <NewDashboard close={close} />}</DialogButton>;
  return (
    <View title="Dashboards" tools={tools} apiRequest={{ path: DASHBOARDS }} command="holdfast dashboard list" problem={saved.problem ?? devices.problem}>
      <Panel title="Fleets">
        {fleets.length === 0 && <Placeholder>{emptyText(devices, 'Each device model gets a dashboard here as soon as it has devices.')}</Placeholder>}
        <div className="cards">
          {fleets.map(({ id, count }) => (
            <a key={id} href={to(['dashboards', 'model', id])}>
              <Shapes />
              <b>{id === NO_MODEL ? 'Devices without a model' : (models.body?.items.find((model) => model.id === id)?.display_name ?? id)}</b>
              <small>{plural(count, 'device')}{id !== NO_MODEL && ` · ${id}`}</small>
            </a>
          ))}
        </div>
      </Panel>
      <Panel title="Saved">
        {!saved.body?.items.length && <Placeholder>{emptyText(saved, 'No dashboards are saved. A dashboard has time series, single values, tables and maps.')}</Placeholder>}
        <div className="cards">
          {saved.body?.items.map(({ name, title, panels, updated_at }) => (
            <a key={name} href={to(['dashboards', name])}>
              <LayoutDashboard />
              <b>{title}</b>
              <small>{plural(panels.length, 'panel')} · changed {ago(updated_at)}</small>
            </a>
          ))}
        </div>
      </Panel>
    </View>
  );
}

/** The dashboard of a device model, which needs no configuration. Two queries serve all its charts. */

import { Bell, Cpu, Wifi, WifiOff } from 'lucide-react';

import { usePoll, useQuery } from '../../api/hooks';
import { sqlRequest } from '../../api/sql';
import { useSql } from '../../api/sql-queue';
import { expandMacros } from '../../api/sql-text';
import type { Alarm, DeviceCount, Json, Page } from '../../api/types';
import { count, number, short } from '../../format';
import { to, useQueryParam } from '../../route';
import { usePermissions } from '../../session';
import type { TimeRange } from '../../time-range';
import { useTimeRange } from '../../time-range';
import { DialogButton, Placeholder, Select, View } from '../../ui/basics';
import { Chart, NO_DATA } from '../../ui/chart';
import { toLines } from '../../ui/lines';
import { emptyText } from '../../ui/table';
import { Tile } from '../../ui/tile';
import { TimePicker } from '../../ui/time-picker';
import { byUrgency, severityTone } from '../alarms/model';
import { connectionShare } from '../home/tiles';
import { asNumber, asTime, Notices, telemetryLink } from '../sql/result';
import { isCoordinate, loadFleetSchema, modelCondition } from './fleet-schema';
import { PanelView } from './panel';
import { EXTREMES, extremesQuery, fieldPanel, positionPanel, presenceQuery, seriesQuery } from './queries';
import { NewDashboard } from './store';

const FIELDS_PER_PAGE = 8;
const POLL_MS = 15_000;
const UNGROUPED = 'none';

export function FleetDashboard({ model }: { model: string }) {
  const canWrite = usePermissions()('twins:write');
  const range = useTimeRange('-24h');
  const schema = usePoll(model, loadFleetSchema, 60_000);
  const { title = model, fields: known = [], twinPaths = [], defaultGrouping = '', position, hasModel } = schema.body ?? {};
  const presence = useSql(!hasModel && known.length > 0 ? presenceQuery(model, known, range) : '', range);
  const sent = hasModel ? known : known.filter((_, at) => !Number.isNaN(asNumber(presence.body?.rows[0]?.[at])));
  const all = sent.filter(({ path }) => !(position?.isTelemetry && isCoordinate(path)));
  const groupings = twinPaths.filter((path) => !isCoordinate(path));
  const [by, setBy] = useQueryParam('by', defaultGrouping || UNGROUPED);
  const [first, setFirst] = useQueryParam('fields', '0');
  const grouping = by === UNGROUPED ? '' : by;
  const fields = all.slice(Number(first), Number(first) + FIELDS_PER_PAGE);
  const pages = all.flatMap((_, at) => (at % FIELDS_PER_PAGE ? [] : [[String(at), `${at + 1} to ${Math.min(all.length, at + FIELDS_PER_PAGE)} of ${all.length}`] as const]));
  const query = fields.length > 0 ? seriesQuery(model, grouping, fields, range) : '';
  const series = useSql(query, range);
  const extremes = useSql(query && extremesQuery(model, fields, range), range);
  const charts = fields.map((field, at) => ({ ...field, at, plot: fieldLines(series.body?.rows ?? [], at) }));
  const map = position && (!position.isTelemetry || all.length < sent.length) ? [positionPanel(model, position)] : [];
  const tools = (
    <>
      {pages.length > 1 && <Select label="Fields" value={first} options={pages} set={setFirst} />}
      <Select label="Group by" value={by} options={[...new Set([UNGROUPED, ...groupings, by])].map((path) => [path, path] as const)} set={setBy} />
      <TimePicker range={range} />
      {canWrite && schema.body && (
        <DialogButton label="Save a copy">{(close) => <NewDashboard title={title} panels={[...charts.map((field) => fieldPanel(model, grouping, field)), ...map]} close={close} />}</DialogButton>
      )}
    </>
  );
  return (
    <View title={title} tools={tools} apiRequest={sqlRequest(expandMacros(query, range))} problem={schema.problem ?? presence.problem ?? series.problem ?? extremes.problem}>
      <FleetTiles where={modelCondition(model)} />
      {charts.length === 0 && <Placeholder>{emptyText(schema.body ? presence : schema, 'These devices have no numeric telemetry in this time range.')}</Placeholder>}
      <div className="charts wide">
        {charts.map(({ path, title, unit, at, plot }) => (
          <Chart key={path} title={title} unit={unit} fitToData range={range} empty={emptyText(series, NO_DATA)} {...plot}>
            <div className="extremes">
              <Extremes title="Highest" rows={extremes.body?.rows} column={2 + 2 * at} unit={unit} range={range} />
              <Extremes title="Lowest" rows={extremes.body?.rows} column={1 + 2 * at} unit={unit} range={range} />
            </div>
          </Chart>
        ))}
      </div>
      <Notices result={series.body} />
      {/* The charts get the first query slots. */}
      {!series.isLoading && map.map((panel) => <PanelView key={panel.title} panel={panel} range={range} />)}
    </View>
  );
}

const fieldLines = (rows: Json[][], at: number) =>
  toLines(rows.map(([time, label, ...values]) => ({ label: short(label), at: asTime(time), value: asNumber(values[3 * at]), low: asNumber(values[3 * at + 1]), high: asNumber(values[3 * at + 2]) })));

function Extremes({ title, rows = [], column, unit, range }: { title: 'Highest' | 'Lowest'; rows: Json[][] | undefined; column: number; unit: string; range: TimeRange }) {
  const devices = rows.map((row) => ({ id: short(row[0]), value: asNumber(row[column]) })).filter(({ value }) => !Number.isNaN(value));
  devices.sort((a, b) => (title === 'Lowest' ? a.value - b.value : b.value - a.value));
  return (
    <div>
      <small>{title}</small>
      <ol aria-label={title}>
        {devices.slice(0, EXTREMES).map(({ id, value }) => (
          <li key={id}>
            <a href={telemetryLink(id, range)}>{id}</a> <span>{number(value)} {unit}</span>
          </li>
        ))}
      </ol>
    </div>
  );
}

function FleetTiles({ where }: { where: string }) {
  const devices = useQuery<DeviceCount>({ method: 'POST', path: '/api/v1/query', body: { where, by: ['connected'] } }, POLL_MS);
  const alarms = useQuery<Page<Alarm>>({ path: '/api/v1/alarms', query: { where, limit: 200 } }, POLL_MS);
  const alarmCount = ({ items, next }: Page<Alarm>) => {
    const [worst] = items.toSorted(byUrgency);
    const more = next ? '+' : '';
    return { value: count(items.length) + more, note: `${items.filter(({ severity }) => severity === 'critical').length}${more} critical`, tone: worst && severityTone(worst.severity) };
  };
  return (
    <div className="tiles fitted">
      <Tile label="Registered" icon={Cpu} href={to(['devices'], { where })} query={devices} show={(all) => ({ value: count(all.count), note: 'In this fleet' })} />
      <Tile label="Online" icon={Wifi} href={to(['devices'], { where: `${where} AND connected` })} query={devices} show={(all) => connectionShare(all, true)} />
      <Tile label="Offline" icon={WifiOff} href={to(['devices'], { where: `${where} AND NOT connected` })} query={devices} show={(all) => connectionShare(all, false)} />
      <Tile label="Open alarms" icon={Bell} href={to(['alarms'], { where })} query={alarms} show={alarmCount} />
    </div>
  );
}

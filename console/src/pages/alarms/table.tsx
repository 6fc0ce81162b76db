/** A table of alarms. */

import type { Alarm } from '../../api/types';
import { to } from '../../route';
import { Badge, RelativeTime } from '../../ui/basics';
import type { Column } from '../../ui/table';
import { Table } from '../../ui/table';
import { alarmState, alarmValues, severityTone } from './model';

const SEVERITY: Column<Alarm> = { title: 'Severity', cell: ({ severity }) => <Badge tone={severityTone(severity)}>{severity}</Badge> };
const RULE: Column<Alarm> = { title: 'Rule', cell: ({ id, rule }) => <a href={to(['alarms', id])}>{rule}</a> };
const SOURCE: Column<Alarm> = { title: 'Source', cell: ({ device, group }) => group ?? <a href={to(['devices', device])}>{device}</a> };
const DETAILS: Column<Alarm>[] = [
  { title: 'State', cell: alarmState },
  { title: 'Since', cell: ({ since }) => <RelativeTime at={since} /> },
  { title: 'Values', cell: alarmValues },
];

interface Props {
  rows: Alarm[];
  more?: (() => void) | undefined;
  empty: string;
  /** Replaces the columns that identify an alarm. */
  identity?: Column<Alarm>;
}

export const AlarmTable = ({ rows, more, empty, identity }: Props) => (
  <Table label="Alarms" rows={rows} more={more} id={({ id, since }) => `${id} ${since}`} empty={empty} columns={[...(identity ? [identity] : [SEVERITY, RULE, SOURCE]), ...DETAILS]} />
);

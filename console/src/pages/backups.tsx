/** Backup status: restore points and restore drills. */

import { request } from '../api/client';
import { useQuery } from '../api/hooks';
import type { Backups as BackupStatus } from '../api/types';
import { bytes, dateTime, span } from '../format';
import { usePermissions } from '../session';
import { Action, Badge, Placeholder, PropertyList, RelativeTime, View } from '../ui/basics';
import { LastRestore } from './restore';

export function Backups() {
  const can = usePermissions();
  const apiRequest = { path: '/api/v1/backups' };
  const { body, problem, refresh } = useQuery<BackupStatus>(apiRequest, 5_000);
  const drill = body?.last_drill;
  return (
    <View title="Backups" apiRequest={apiRequest} command="holdfast backup list" problem={problem}>
      <LastRestore />
      {body && !body.depot && (
        <Placeholder>
          Backups are not configured. Set a backup location in every node&apos;s configuration file: <code>[backup] url = &quot;s3://…&quot;</code>
        </Placeholder>
      )}
      {body?.depot && (
        <>
          {body.trouble && (
            <p className="error" role="alert">
              Requests to the backup location started failing <RelativeTime at={body.trouble.since} />: {body.trouble.error}
            </p>
          )}
          {body.problems.map((found) => (
            <p key={found.message} className="error" role="alert">
              Problem: {found.message}; {found.advice}.
            </p>
          ))}
          <PropertyList
            properties={[
              ['Backup location', body.depot],
              ['Oldest full backup', body.oldest ? dateTime(body.oldest) : '–'],
              ['Continuous since', body.continuous_since ? dateTime(body.continuous_since) : '–'],
              ['Latest restore point', body.restorable ? dateTime(body.restorable) : <Badge key="none" tone="bad">none</Badge>],
              ['Upload interval', span(body.interval_seconds * 1000)],
              ['Pending upload', bytes(body.waiting_bytes)],
              ['Last successful restore drill', body.last_passed ? <RelativeTime key="passed" at={body.last_passed.at} /> : <Badge tone="warn">never</Badge>],
              ...(body.drill_overdue ? [['Restore drill', <Badge key="overdue" tone="bad">overdue</Badge>] as [string, React.ReactNode]] : []),
              ...(drill && !drill.passed
                ? [['Last restore drill', <Badge key="drill" tone="bad">{drill.problems.join('; ') || 'failed'}</Badge>] as [string, React.ReactNode]]
                : []),
            ]}
          />
          {body.bases && (
            <p role="status">
              Full backup in progress: {body.bases.done} of {body.bases.total} shards
            </p>
          )}
          {can('backup:write') && <Action action={() => request({ method: 'POST', path: '/api/v1/backups' }).then(refresh)}>Back up now</Action>}
        </>
      )}
      <p className="dim">
        To restore one device, run <code>holdfast backup restore --from LOCATION --device ID --to TIME</code>. To restore a lost cluster, use{' '}
        <code>--dir DIR</code>.
      </p>
    </View>
  );
}

/** Up to when everything can be restored, and when that was last tried. */

import { ask } from '../api/ask';
import { useAsk } from '../api/hooks';
import type { Backups as Known } from '../api/types';
import { bytes, moment, span } from '../format';
import { useMay } from '../session';
import { Action, Ago, Badge, Empty, Facts, View } from '../ui/basics';
import { LastRestore } from './restore';

export function Backups() {
  const may = useMay();
  const asked = { path: '/api/v1/backups' };
  const { body, problem, again } = useAsk<Known>(asked, 5_000);
  const drill = body?.last_drill;
  return (
    <View title="Backups" asked={asked} command="holdfast backup list" problem={problem}>
      <LastRestore />
      {body && !body.depot && (
        <Empty>
          No backup is made. Name a place in every node&apos;s file: <code>[backup] depot = &quot;s3://…&quot;</code>
        </Empty>
      )}
      {body?.depot && (
        <>
          {body.trouble && (
            <p className="trouble" role="alert">
              The depot refuses, since <Ago at={body.trouble.since} />: {body.trouble.error}
            </p>
          )}
          {body.problems?.map((found) => (
            <p key={found.message} className="trouble" role="alert">
              Problem: {found.message}; {found.advice}.
            </p>
          ))}
          <Facts
            facts={[
              ['Depot', body.depot],
              ['Oldest full backup', body.oldest ? moment(body.oldest) : '–'],
              ['Without a gap since', body.continuous_since ? moment(body.continuous_since) : '–'],
              ['Newest restore point', body.restorable ? moment(body.restorable) : <Badge key="none" tone="bad">none</Badge>],
              ['Written every', span(body.interval_seconds * 1000)],
              ['Waits for the depot', bytes(body.waiting_bytes)],
              ['Last restored for a trial', body.last_passed ? <Ago key="passed" at={body.last_passed.at} /> : <Badge tone="warn">never</Badge>],
              ...(body.drill_overdue ? [['Restore drill', <Badge key="overdue" tone="bad">overdue</Badge>] as [string, React.ReactNode]] : []),
              ...(drill && !drill.passed
                ? [['The last trial', <Badge key="drill" tone="bad">{drill.problems.join('; ') || 'failed'}</Badge>] as [string, React.ReactNode]]
                : []),
            ]}
          />
          {body.bases && (
            <p role="status">
              A new copy of everything: {body.bases.done} of {body.bases.total} shards
            </p>
          )}
          {may('backup:write') && <Action work={() => ask({ method: 'POST', path: '/api/v1/backups' }).then(again)}>Back up now</Action>}
        </>
      )}
      <p className="dim">
        To come back: <code>holdfast backup restore --from DEPOT --device ID --to TIME</code> for one device, with{' '}
        <code>--dir DIR</code> for a lost cluster.
      </p>
    </View>
  );
}

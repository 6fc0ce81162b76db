/** Takes over every tenant of a lost stamp, like `holdfast tenant failover --all --from STAMP`. */

import { encodeSegment, request } from '../api/client';
import type { Replication } from '../api/types';
import { span } from '../format';
import { Action } from '../ui/basics';

const CONCURRENCY = 16;

/** A fenced tenant is left out: the other stamp has taken it over, and has the newer data. */
const STATES = ['standby', 'copying', 'promoting'];

/** The loss of the stamp explains these findings. */
const EXPECTED_AREAS = ['link', 'lag', 'copy'];

function warnings({ tenant, state, check }: Replication): string {
  const details = (check?.findings ?? []).filter(({ area }) => !EXPECTED_AREAS.includes(area)).map(({ detail }) => detail);
  if (state === 'copying') details.push('this stamp has not caught up');
  return details.map((detail) => ` Warning for ${tenant}: ${detail}.`).join('');
}

/** Continues if a tenant fails, and then reports all that did. */
async function failOver(tenants: string[], refresh: () => void): Promise<void> {
  const failures: string[] = [];
  const start = (tenant: string) =>
    request({ method: 'POST', path: `/api/v1/tenants/${encodeSegment(tenant)}/failover`, body: { accept_data_loss: true } }).catch((error: unknown) =>
      failures.push(`${tenant}: ${error instanceof Error ? error.message : String(error)}`),
    );
  for (let first = 0; first < tenants.length; first += CONCURRENCY) await Promise.all(tenants.slice(first, first + CONCURRENCY).map(start));
  refresh();
  if (failures.length > 0) throw new Error(`Failed to take over ${failures.length} of ${tenants.length} tenants. ${failures.sort().join('; ')}`);
}

export function FailOverAll({ from, tenants, refresh }: { from: string; tenants: Replication[]; refresh: () => void }) {
  const standbys = tenants.filter(({ peer, state }) => peer === from && STATES.includes(state));
  if (standbys.length === 0) return null;
  const names = standbys.map(({ tenant }) => tenant);
  const lag = span(Math.max(1_000, ...standbys.map(({ lag_ms }) => lag_ms ?? 0)));
  return (
    <Action
      className="danger"
      action={() => failOver(names, refresh)}
      confirmText={`Take over ${names.join(', ')} without stamp ${from}? Writes of the last ${lag} may be missing until it returns.${standbys.map(warnings).join('')}`}
    >
      Fail over all
    </Action>
  );
}

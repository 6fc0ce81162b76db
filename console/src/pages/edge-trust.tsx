/** The certificate of an edge, and which devices it may provision. */

import { encodeSegment, request } from '../api/client';
import { useQuery } from '../api/hooks';
import type { EdgeTrust } from '../api/types';
import { Action, Copy, ErrorMessage, Panel, PropertyList, RelativeTime } from '../ui/basics';

export function Trust({ name, canManage }: { name: string; canManage: boolean }) {
  const path = `/api/v1/edges/${encodeSegment(name)}/trust`;
  const query = useQuery<EdgeTrust>({ path }, 30_000);
  const trust = query.body;
  const allow = async (isAllowed: boolean) => {
    await request<EdgeTrust>({ method: 'PATCH', path, body: { provisions_certificates: isAllowed } });
    query.refresh();
  };
  const action = trust?.provisions_certificates ? (
    <Action action={() => allow(false)}>Stop provisioning with certificates</Action>
  ) : (
    <Action action={() => allow(true)} confirmText={`${name} will be able to register any new device whose certificate it has seen.`}>Allow provisioning with certificates</Action>
  );
  return (
    <Panel title={`Trust of ${name}`} headerActions={canManage && trust && action}>
      <ErrorMessage problem={query.problem} />
      {trust && (
        <PropertyList
          properties={[
            ['Root certificate', <Copy key="ca" text={trust.ca} label="Copy PEM" />],
            ['Hosts', [...trust.hosts, 'loopback'].join(', ')],
            ['Certificate', trust.has_site_certificate ? 'From a CA on site; new hardware does not get it' : 'Issued and renewed upstream'],
            ['Expires', trust.certificate_expires_at ? <RelativeTime key="expiry" at={trust.certificate_expires_at} /> : '–'],
            ['Device CAs configured on site', trust.site_device_cas ?? '–'],
            ['Provisions new devices', trust.provisions_certificates ? 'With a key or a certificate' : 'With a key'],
          ]}
        />
      )}
    </Panel>
  );
}

/** Who may do what: people and programs, tenants, back ends, devices that register themselves. */

import { useMay } from '../../session';
import { View } from '../../ui/basics';
import { Enrollments } from './enrollments';
import { Policies } from './policies';
import { Tenants } from './tenants';
import { Tokens } from './tokens';

export function Access() {
  const may = useMay();
  return (
    <View title="Access" asked={{ path: '/api/v1/tokens' }} command="holdfast token list">
      <Tokens />
      {may('tenants:read') && <Tenants />}
      <Policies />
      {may('credentials:manage') && <Enrollments />}
    </View>
  );
}

/** Access control: tokens, tenants, shared access policies and enrollment groups. */

import { usePermissions } from '../../session';
import { View } from '../../ui/basics';
import { Enrollments } from './enrollments';
import { Policies } from './policies';
import { Tenants } from './tenants';
import { Tokens } from './tokens';

export function Access() {
  const can = usePermissions();
  return (
    <View title="Access" apiRequest={{ path: '/api/v1/tokens' }} command="holdfast token list">
      <Tokens />
      {can('tenants:read') && <Tenants />}
      <Policies />
      {can('credentials:manage') && <Enrollments />}
    </View>
  );
}

/** The current session and its permissions. */

import type { ReactNode } from 'react';
import { createContext, useContext } from 'react';

import type { Session } from './api/types';

const SessionContext = createContext<Session | null>(null);

export const SessionProvider = ({ session, children }: { session: Session; children: ReactNode }) => (
  <SessionContext value={session}>{children}</SessionContext>
);

export function useSession(): Session {
  const session = useContext(SessionContext);
  if (!session) throw new Error('useSession requires a signed-in session');
  return session;
}

/** The tenant of requests that name none. */
export function useImplicitTenant(): string {
  const session = useSession();
  return session.tenant ?? session.implicit_tenant ?? 'default';
}

export function usePermissions(): (permission: string) => boolean {
  const { permissions } = useSession();
  return (permission) => permissions.includes(permission);
}

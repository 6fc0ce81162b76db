/** The console URLs of the other nodes. */

import type { Cluster, Node } from './api/types';

const parsed = (address: string) => URL.parse(`any://${address}`);
const isLocal = (host: string) => /^(127\.|0\.0\.0\.0$|localhost$|\[::1?\]$)/.test(host);

/**
 * Nodes advertise their plain HTTP address, which may be a loopback address. In that case, or over TLS, the URL is derived
 * from the current one: the host is the node's peer host, and the port is shifted by the difference between the HTTP ports.
 */
function origin(node: Node, here: Node): string | undefined {
  if (node.id === here.id) return location.origin;
  const [http, peer, ownHttp, ownPeer] = [node.http, node.peer, here.http, here.peer].map(parsed);
  if (!http || !peer || !ownHttp || !ownPeer) return undefined;
  const isPlain = location.protocol === 'http:';
  if (isPlain && !isLocal(http.hostname)) return `http://${node.http}`;
  const host = peer.hostname === ownPeer.hostname ? location.hostname : peer.hostname;
  const port = Number(location.port || (isPlain ? 80 : 443)) + Number(http.port) - Number(ownHttp.port);
  return URL.parse(`${location.protocol}//${host}:${port}`)?.origin;
}

export function consoles({ nodes, answered_by }: Cluster): { id: number; origin: string }[] {
  const here = nodes.find(({ id }) => id === answered_by);
  return nodes.flatMap((node) => {
    const found = here && origin(node, here);
    return found ? [{ id: node.id, origin: found }] : [];
  });
}

/** Where the other nodes serve this page. */

import type { Cluster, Node } from './api/types';

const parsed = (address: string) => URL.parse(`any://${address}`);
const isLocal = (host: string) => /^(127\.|0\.0\.0\.0$|localhost$|\[::1?\]$)/.test(host);

/**
 * Nodes tell their plain address, which may be good on their own machine only. Then another node is taken to be reached
 * as this one is: at the host by which its peers know it, and at a port as far from ours as its plain one is.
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

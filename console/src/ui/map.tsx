/** A map of positions on a bundled outline of countries, or on the configured tile server. */

import 'leaflet/dist/leaflet.css';

import L from 'leaflet';
import { useEffect, useRef } from 'react';
import { feature } from 'topojson-client';
import type { GeometryCollection, Topology } from 'topojson-specification';
import atlas from 'world-atlas/countries-110m.json?raw';

import { plural, precise } from '../format';
import { useSession } from '../session';
import { Placeholder } from './basics';
import { Table } from './table';

export interface Marker {
  label: string;
  latitude: number;
  longitude: number;
  note?: string;
  href?: string;
}

/** Leaflet treats strings as HTML. */
const textNode = (text: string) => Object.assign(document.createElement('span'), { textContent: text });

function outline(): L.Layer {
  const topology = JSON.parse(atlas) as Topology<{ countries: GeometryCollection }>;
  const countries = feature(topology, topology.objects.countries);
  // Russia and Fiji cross the antimeridian, and Antarctica surrounds the pole.
  const layers = countries.features.filter(({ id }) => id !== '010').map((country) => {
    const crosses = country.id === '643' || country.id === '242';
    return L.geoJSON(country, { pane: 'outline', interactive: false, style: { className: 'country' }, coordsToLatLng: ([lon, lat]) => L.latLng(lat, crosses && lon < 0 ? lon + 360 : lon) });
  });
  return L.layerGroup(layers, { attribution: 'Natural Earth' });
}

export function PositionMap({ markers }: { markers: Marker[] }) {
  const valid = markers.filter(({ latitude, longitude }) => Math.abs(latitude) <= 90 && Math.abs(longitude) <= 180);
  if (valid.length === 0) return <Placeholder>There are no valid positions.</Placeholder>;
  return (
    <>
      <LeafletMap markers={valid} />
      <details>
        <summary>
          {plural(valid.length, 'position')}
          {valid.length < markers.length && `, ${markers.length - valid.length} missing or invalid`}
        </summary>
        <Table
          label="Positions"
          rows={valid.map((marker, index) => ({ ...marker, index }))}
          id={({ index }) => String(index)}
          empty=""
          columns={[
            { title: 'Name', cell: ({ label, href }) => <a href={href}>{label}</a> },
            { title: 'Position', cell: ({ latitude, longitude }) => `${precise(latitude)}, ${precise(longitude)}` },
            { title: 'Details', cell: ({ note }) => note },
          ]}
        />
      </details>
    </>
  );
}

function LeafletMap({ markers }: { markers: Marker[] }) {
  const { tile_url: tiles, tile_attribution: credit } = useSession();
  const container = useRef<HTMLDivElement>(null);
  const state = useRef<{ map: L.Map; points: L.FeatureGroup }>(null);
  useEffect(() => {
    if (!container.current) return;
    const map = L.map(container.current, { scrollWheelZoom: false, zoomAnimation: false, zoomSnap: 0.5, maxZoom: 18 }).setView([0, 0], 1);
    map.attributionControl.setPrefix(false);
    // Public tile servers require a referrer.
    const layer = tiles ? L.tileLayer(tiles, { attribution: textNode(credit ?? '').innerHTML, referrerPolicy: 'origin' }) : outline();
    // The outline lies below the tiles, and shows where they are missing.
    map.createPane('outline').style.zIndex = '100';
    layer.once('tileerror', () => map.addLayer(outline()).attributionControl.setPrefix('Failed to load map tiles')).addTo(map);
    state.current = { map, points: L.featureGroup().addTo(map) };
    const fit = new ResizeObserver(() => map.invalidateSize());
    fit.observe(container.current);
    return () => {
      fit.disconnect();
      map.remove();
    };
  }, [tiles, credit]);
  const serialized = JSON.stringify(markers);
  useEffect(() => {
    if (!state.current) return;
    const { map, points } = state.current;
    const isFirst = points.getLayers().length === 0;
    points.clearLayers();
    for (const { latitude, longitude, label, note, href } of JSON.parse(serialized) as Marker[]) {
      const marker = L.circleMarker([latitude, longitude], { radius: 5, className: 'marker' }).bindTooltip(textNode(note ? `${label}: ${note}` : label));
      marker.on('click', () => href && location.assign(href)).addTo(points);
      // Keyboard users have the table.
      marker.getElement()?.setAttribute('tabindex', '-1');
    }
    if (isFirst) map.fitBounds(points.getBounds(), { padding: [24, 24], maxZoom: tiles ? 14 : 6, animate: false });
  }, [serialized, tiles]);
  return <div ref={container} className="map" role="group" aria-label="Map" />;
}

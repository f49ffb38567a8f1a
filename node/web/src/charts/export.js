// Saves a chart as a picture or as a table. It is loaded when it is first used.

import { colorOf } from '../core/theme.js';
import { saveCsv, saveFile } from '../ui/download.js';
import { pointRows, svgOf } from './files.js';

const fileName = (metric, extension) => `${metric.replace(/[^\p{L}\p{N}.-]+/gu, '_')}.${extension}`;

export function saveSvg(metric, lines, view) {
  saveFile(fileName(metric, 'svg'), svgOf(metric, lines, view, colorOf), 'image/svg+xml');
}

export const savePoints = (metric, lines, view) => saveCsv(fileName(metric, 'csv'), pointRows(metric, lines, view));

// Reads JSON without rounding long integers, such as seeds. They become raw JSON, which `JSON.stringify` writes as it
// was read. Pure functions.

const LONG_INTEGER = /(^|[:,[\s])-?\d{16,}\s*($|[,\]}])/;
const PARAMETER_FIELDS = ['params', 'input_params'];

export const isObject = (item) =>
  typeof item === 'object' && item !== null && !Array.isArray(item) && !JSON.isRawJSON?.(item);

export function parseExactly(text) {
  const isLong = (item, source) => typeof item === 'number' && LONG_INTEGER.test(source);
  return JSON.parse(text, (_, item, { source } = {}) => (isLong(item, source) ? JSON.rawJSON(source) : item));
}

/** Only parameters are read exactly, because the page computes with all other numbers. */
export function parseResponse(text) {
  function copyParameters(target, exact) {
    for (const [key, item] of Object.entries(target)) {
      if (PARAMETER_FIELDS.includes(key)) target[key] = exact[key];
      else if (item && typeof item === 'object') copyParameters(item, exact[key]);
    }
    return target;
  }
  const response = JSON.parse(text);
  return text.includes('params"') && LONG_INTEGER.test(text) ? copyParameters(response, parseExactly(text)) : response;
}

/** Pairs of a path such as `optimizer.rate` and its value. */
export function flatten(object, prefix = '') {
  return Object.entries(object).flatMap(([name, item]) =>
    isObject(item) ? flatten(item, `${prefix}${name}.`) : [[prefix + name, item]],
  );
}

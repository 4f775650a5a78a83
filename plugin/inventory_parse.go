// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"encoding/csv"
	"encoding/json"
	"errors"
	"io"
	"slices"
	"strings"

	"github.com/openbao/openbao/sdk/v2/framework"
)

// inventoryEntry is one unvalidated host of an inventory, with its position.
type inventoryEntry struct {
	position int // CSV line number, or 1-based index in a JSON array
	fields   any
}

// parseInventory returns the entries of the hosts field. The field is either a list of objects or a
// single string with JSON or CSV. Large inventories need the string form, because OpenBao accepts
// only about a thousand strings per request.
func parseInventory(hosts []any) ([]inventoryEntry, error) {
	if len(hosts) == 1 {
		if content, ok := hosts[0].(string); ok {
			return parseInventoryText(strings.TrimSpace(stripWindowsEncoding(content)))
		}
	}
	return toInventoryEntries(hosts), nil
}

func toInventoryEntries(hosts []any) []inventoryEntry {
	list := make([]inventoryEntry, len(hosts))
	for i, fields := range hosts {
		list[i] = inventoryEntry{position: i + 1, fields: fields}
	}
	return list
}

// stripWindowsEncoding removes a byte-order mark and the zero bytes of UTF-16 from the content of a
// file. A UTF-16 byte-order mark is not valid UTF-8, so JSON encoding has replaced its two bytes
// with U+FFFD.
func stripWindowsEncoding(text string) string {
	if strings.Contains(text, "\x00") {
		text = strings.TrimLeft(strings.ReplaceAll(text, "\x00", ""), "\ufffd")
	}
	return strings.TrimPrefix(text, "\ufeff")
}

func parseInventoryText(text string) ([]inventoryEntry, error) {
	switch {
	case strings.HasPrefix(text, "["):
		var hosts []any
		err := decodeInventoryJSON(text, &hosts)
		return toInventoryEntries(hosts), err
	case strings.HasPrefix(text, "{"):
		return parseInventoryObject(text)
	default:
		return parseInventoryCSV(text)
	}
}

func decodeInventoryJSON(text string, target any) error {
	decoder := json.NewDecoder(strings.NewReader(text))
	decoder.UseNumber()
	if err := decoder.Decode(target); err != nil {
		offset := decoder.InputOffset()
		if syntaxErr, ok := errors.AsType[*json.SyntaxError](err); ok {
			offset = syntaxErr.Offset
		}
		return userErrorf("hosts is not a JSON array of objects: line %d: %v", 1+strings.Count(text[:min(int(offset), len(text))], "\n"), err)
	}
	if _, err := decoder.Token(); err != io.EOF {
		return userErrorf("hosts has trailing data after the JSON text, in line %d", 1+strings.Count(text[:decoder.InputOffset()], "\n"))
	}
	return nil
}

// parseInventoryObject parses a JSON object with the single key "hosts", which is this endpoint's
// request body saved as a file. If the object is an export from Elemental or Keylime, the error
// explains how to convert it.
func parseInventoryObject(text string) ([]inventoryEntry, error) {
	var object map[string]any
	if err := decodeInventoryJSON(text, &object); err != nil {
		return nil, err
	}
	if hosts, ok := object["hosts"].([]any); ok && len(object) == 1 {
		return toInventoryEntries(hosts), nil
	}
	const usage = "hosts must be a JSON array of objects with name, tpm_ids and roles"
	switch {
	case object["items"] != nil:
		return nil, userError(usage + ", not a Kubernetes list. From an Elemental MachineInventory, take metadata.name as name and " +
			"spec.tpmHash as the entry of tpm_ids")
	case object["results"] != nil:
		return nil, userError(usage + ", not a response from Keylime's registrar. From such a response, use the SHA-256 of ekcert (base64) as ek_certificate_sha256")
	}
	return nil, userError(usage + ", not a single object")
}

// parseInventoryCSV parses CSV as spreadsheets export it. The first line names the fields.
func parseInventoryCSV(text string) ([]inventoryEntry, error) {
	r := newCSVReader(text)
	header, err := r.Read()
	if err != nil {
		return nil, userErrorf("hosts is neither a JSON array of objects nor a table (CSV): %v", err)
	}
	schema := hostFields()
	if err := normalizeCSVHeader(header, schema); err != nil {
		return nil, err
	}
	var list []inventoryEntry
	for {
		cells, err := r.Read()
		if errors.Is(err, io.EOF) {
			return list, nil
		}
		if err != nil {
			return nil, userErrorf("hosts: %v", err)
		}
		line, _ := r.FieldPos(0)
		fields, err := parseCSVRow(header, cells, schema)
		if err != nil {
			return nil, userErrorf("hosts: line %d: %v", line, err)
		}
		if len(fields) > 0 {
			list = append(list, inventoryEntry{position: line, fields: fields})
		}
	}
}

// newCSVReader returns a CSV reader for text. The separator is comma, semicolon or tab, whichever
// is most frequent in the header. The reader skips the "sep=" line that Excel may put first.
func newCSVReader(text string) *csv.Reader {
	if !strings.Contains(text, "\n") {
		text = strings.ReplaceAll(text, "\r", "\n")
	}
	first, rest, _ := strings.Cut(text, "\n")
	if strings.HasPrefix(first, "sep=") {
		text = "\n" + rest // blank the "sep=" line, to preserve line numbers
		first, _, _ = strings.Cut(rest, "\n")
	}
	r := csv.NewReader(strings.NewReader(text))
	r.FieldsPerRecord = -1
	for _, separator := range ";\t" {
		if strings.Count(first, string(separator)) > strings.Count(first, string(r.Comma)) {
			r.Comma = separator
		}
	}
	return r
}

// normalizeCSVHeader converts the column titles to field names in place, and rejects unknown or
// duplicate columns. A column may have no title, but parseCSVRow then requires it to be empty.
func normalizeCSVHeader(header []string, schema map[string]*framework.FieldSchema) error {
	for i, name := range header {
		name = strings.ReplaceAll(strings.ToLower(strings.TrimSpace(name)), " ", "_")
		if name != "" && schema[name] == nil {
			return userErrorf("hosts is neither a JSON array of objects nor a table (CSV) with field names in its first line: "+
				"unknown field %.40q. Valid fields are name, tpm_ids, roles and the other fields of host/:name", name)
		}
		if name != "" && slices.Contains(header[:i], name) {
			return userErrorf("hosts has a duplicate column %s", name)
		}
		header[i] = name
	}
	if !slices.Contains(header, "name") {
		return userError(`hosts has no column "name"`)
	}
	return nil
}

// parseCSVRow returns the fields of one CSV row, omitting empty cells. The items of a list field
// are separated by whitespace, commas or semicolons.
func parseCSVRow(header, record []string, schema map[string]*framework.FieldSchema) (map[string]any, error) {
	fields := map[string]any{}
	for i, cell := range record {
		cell = strings.TrimSpace(cell)
		if cell == "" {
			continue
		}
		if i >= len(header) || header[i] == "" {
			return nil, userErrorf("%.40q is in a column without a name", cell)
		}
		fields[header[i]] = cell
		if schema[header[i]].Type == framework.TypeCommaStringSlice {
			fields[header[i]] = strings.FieldsFunc(cell, func(r rune) bool { return strings.ContainsRune(" ,;\n\t", r) })
		}
	}
	return fields, nil
}

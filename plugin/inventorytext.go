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

// inventoryEntry is one host of an inventory as somebody wrote it, and where.
type inventoryEntry struct {
	line   int // of a table; in a JSON array, its place
	fields any
}

// parseInventory are the hosts of an inventory: as OpenBao took them apart, or of one text,
// because OpenBao takes a thousand strings in a request and an inventory has more.
func parseInventory(hosts []any) ([]inventoryEntry, error) {
	if len(hosts) == 1 {
		if text, ok := hosts[0].(string); ok {
			return parseInventoryText(strings.TrimSpace(stripWindowsEncoding(text)))
		}
	}
	return numberEntries(hosts), nil
}

func numberEntries(hosts []any) []inventoryEntry {
	list := make([]inventoryEntry, len(hosts))
	for i, fields := range hosts {
		list[i] = inventoryEntry{line: i + 1, fields: fields}
	}
	return list
}

// stripWindowsEncoding is a file's text without what Windows puts around it: a byte-order mark,
// or a zero byte beside each character. The two bytes before UTF-16 are no text, and
// JSON has U+FFFD in their places.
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
		return numberEntries(hosts), err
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
		var syntaxErr *json.SyntaxError
		if errors.As(err, &syntaxErr) {
			offset = syntaxErr.Offset
		}
		return userErrorf("hosts is not a JSON array of objects: line %d: %v", 1+strings.Count(text[:min(int(offset), len(text))], "\n"), err)
	}
	if _, err := decoder.Token(); err != io.EOF {
		return userErrorf("hosts has trailing data after the JSON text, in line %d", 1+strings.Count(text[:decoder.InputOffset()], "\n"))
	}
	return nil
}

// parseInventoryObject takes the payload of this path as a file of its own, and knows what other
// programs export.
func parseInventoryObject(text string) ([]inventoryEntry, error) {
	var object map[string]any
	if err := decodeInventoryJSON(text, &object); err != nil {
		return nil, err
	}
	if hosts, ok := object["hosts"].([]any); ok && len(object) == 1 {
		return numberEntries(hosts), nil
	}
	const usage = "hosts must be a JSON array of objects with name, tpm_ids and roles"
	switch {
	case object["items"] != nil:
		return nil, userError(usage + ", not a Kubernetes list. From an Elemental MachineInventory, take metadata.name as name and " +
			"spec.tpmHash as the entry of tpm_ids")
	case object["results"] != nil:
		return nil, userError(usage + ", not an answer of Keylime's registrar. From there, take the SHA-256 of ekcert (base64) as ek_certificate_sha256")
	}
	return nil, userError(usage + ", not a single object")
}

// parseInventoryCSV reads what a spreadsheet saves as CSV: the first line names the fields.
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
			list = append(list, inventoryEntry{line: line, fields: fields})
		}
	}
}

// newCSVReader finds out what parts the cells: Excel says it in a line of its own, or
// the first line shows it.
func newCSVReader(text string) *csv.Reader {
	if !strings.Contains(text, "\n") {
		text = strings.ReplaceAll(text, "\r", "\n")
	}
	first, rest, _ := strings.Cut(text, "\n")
	if strings.HasPrefix(first, "sep=") {
		text = "\n" + rest // lines keep their numbers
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

// normalizeCSVHeader makes the fields' names of a table's first line. A column without a name
// is one without content.
func normalizeCSVHeader(header []string, schema map[string]*framework.FieldSchema) error {
	for i, name := range header {
		name = strings.ReplaceAll(strings.ToLower(strings.TrimSpace(name)), " ", "_")
		if name != "" && schema[name] == nil {
			return userErrorf("hosts is neither a JSON array of objects nor a table (CSV) with field names in its first line: "+
				"unknown field %.40q. Known are name, tpm_ids, roles and the other fields of host/:name", name)
		}
		if name != "" && slices.Contains(header[:i], name) {
			return userErrorf("hosts has a duplicate column %s", name)
		}
		header[i] = name
	}
	if !slices.Contains(header, "name") {
		return userError("hosts has no column name")
	}
	return nil
}

// parseCSVRow are the fields of a line; an empty cell is none. In a list, a blank, a comma or a
// semicolon parts two items.
func parseCSVRow(header, cells []string, schema map[string]*framework.FieldSchema) (map[string]any, error) {
	fields := map[string]any{}
	for i, cell := range cells {
		if cell = strings.TrimSpace(cell); cell == "" {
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

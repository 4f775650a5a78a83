// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/BurntSushi/toml"
)

// sections are the values of a file, by section and key.
type sections = map[string]map[string]any

// parse reads a file in the component's syntax.
func (p Profile) parse(text string) (sections, error) {
	if p.TOML {
		return parseTOML(text)
	}
	return parseINI(text)
}

// parseTOML reads TOML; what stands outside of every table is in table "".
func parseTOML(text string) (sections, error) {
	var document map[string]any
	_, err := toml.Decode(text, &document)
	result := sections{"": {}}
	for name, value := range document {
		if table, ok := value.(map[string]any); ok {
			result[name] = table
		} else {
			result[""][name] = value
		}
	}
	return result, err
}

// parseINI reads text as Python's RawConfigParser does, and goes on where that gives up:
// the last of two equal keys wins.
func parseINI(text string) (sections, error) {
	s := scanINI(splitLines(text))
	return s.values, s.err
}

// pythonLine ends with "\n", "\r\n" or a single "\r".
var pythonLine = regexp.MustCompile(`[^\r\n]*(?:\r\n?|\n)|[^\r\n]+`)

// splitLines keeps the end of each line.
func splitLines(text string) []string { return pythonLine.FindAllString(text, -1) }

// isSpace is what Python's str.strip takes off.
func isSpace(r rune) bool { return unicode.IsSpace(r) || r >= 0x1c && r <= 0x1f }

// A settingName is a key within its section.
type settingName struct{ section, key string }

// iniScanner is an INI file as far as it has been read.
type iniScanner struct {
	values       sections
	lineSettings []settingName // by line: the setting that it belongs to, if any
	err          error         // the first line that Keylime's parser would refuse
	current      settingName   // the current section, and the setting that may continue
	value        string        // of that setting
	indent       int           // of the last setting or header
}

// scanINI finds settings as RawConfigParser does: full-line comments only, so that
// a remark behind a value belongs to the value; keys in lower case; a line that is
// indented deeper than the setting above it continues that one; nothing twice.
func scanINI(lines []string) *iniScanner {
	s := &iniScanner{values: sections{}, lineSettings: make([]settingName, len(lines))}
	for i, line := range lines {
		if err := s.scanLine(i, line); err != nil && s.err == nil {
			s.err = fmt.Errorf("line %d: %w", i+1, err)
		}
	}
	return s
}

func (s *iniScanner) scanLine(i int, line string) error {
	text := strings.TrimFunc(line, isSpace)
	switch indent := strings.Index(line, text); {
	case text == "":
		s.value += "\n"
	case text[0] == '#' || text[0] == ';':
	case s.current.key != "" && indent > s.indent:
		s.setValue(i, s.value+"\n"+text)
	default:
		s.indent = indent
		if end := strings.LastIndex(text, "]"); text[0] == '[' && end >= 2 {
			return s.scanHeader(text[1:end])
		}
		return s.scanSetting(i, text)
	}
	return nil
}

func (s *iniScanner) scanHeader(section string) error {
	if s.current = (settingName{section: section}); s.values[section] == nil {
		s.values[section] = map[string]any{}
	} else if section != "DEFAULT" {
		return fmt.Errorf("section [%s] stands twice", section)
	}
	return nil
}

func (s *iniScanner) scanSetting(i int, text string) (err error) {
	sep := strings.IndexAny(text, "=:")
	switch {
	case s.current.section == "":
		return errors.New("a line before the first section")
	case sep < 1:
		return errors.New("neither a setting nor a section")
	}
	s.current.key = strings.ToLower(strings.TrimFunc(text[:sep], isSpace))
	if s.values[s.current.section][s.current.key] != nil {
		err = fmt.Errorf("%s stands twice in [%s]", s.current.key, s.current.section)
	}
	s.setValue(i, strings.TrimFunc(text[sep+1:], isSpace))
	return err
}

func (s *iniScanner) setValue(i int, value string) {
	s.value, s.values[s.current.section][s.current.key], s.lineSettings[i] = value, value, s.current
}

var (
	tomlTable = regexp.MustCompile(`^\s*\[\s*"?([A-Za-z0-9_.-]+)"?\s*\]\s*(#.*)?$`)
	// tomlLine is a setting on one line; we never wrote others.
	tomlLine = regexp.MustCompile(`^\s*"?([A-Za-z0-9_-]+)"?\s*=\s*("(?:[^"\\]|\\.)*"|'[^']*'|\[[^\[\]]*\]|[^"'\[{#\s]+)\s*(?:#.*)?$`)
)

// lineSettings returns for each line the setting that it belongs to, if any.
func (p Profile) lineSettings(lines []string) []settingName {
	if !p.TOML {
		return scanINI(lines).lineSettings
	}
	settings, section := make([]settingName, len(lines)), ""
	for i, line := range lines {
		line = strings.TrimRight(line, "\r\n")
		if table := tomlTable.FindStringSubmatch(line); table != nil {
			section = table[1]
		} else if match := tomlLine.FindStringSubmatch(line); match != nil {
			settings[i] = settingName{section, match[1]}
		}
	}
	return settings
}

// restoreKeys returns text with keys as in original, and without those that it does not have.
func (p Profile) restoreKeys(text, original string, keys []string) string {
	lines, originalLines, originalText := splitLines(text), splitLines(original), map[settingName]string{}
	for i, setting := range p.lineSettings(originalLines) {
		originalText[setting] += originalLines[i]
	}
	for i, setting := range p.lineSettings(lines) {
		if setting.section == p.Component && slices.Contains(keys, setting.key) {
			lines[i], originalText[setting] = originalText[setting], ""
		}
	}
	return strings.Join(lines, "")
}

// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"funlab.casa/omen/internal/util/safetoml"
)

// sections holds the values of a configuration file, keyed by section and then by key.
type sections = map[string]map[string]any

// parse parses a configuration file in the component's syntax.
func (p Profile) parse(text string) (sections, error) {
	if p.TOML {
		return parseTOML(text)
	}
	return parseINI(text)
}

// parseTOML parses a TOML file. Top-level keys are returned in the section "".
func parseTOML(text string) (sections, error) {
	var document map[string]any
	_, err := safetoml.Decode(text, &document)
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

// parseINI parses text like Python's RawConfigParser. Unlike Python, it continues after the first
// error, and then uses the last of any duplicate keys.
func parseINI(text string) (sections, error) {
	s := scanINI(splitLines(text))
	return s.values, s.err
}

// splitLines splits text into lines as Python does, and keeps their terminators: "\n", "\r\n" or a single "\r".
// It avoids a regular expression, because every renewal parses Keylime's long files several times.
func splitLines(text string) (lines []string) {
	for line := range strings.Lines(text) {
		for {
			first, rest, _ := strings.Cut(line, "\r")
			if rest == "" || rest == "\n" {
				break
			}
			lines = append(lines, line[:len(first)+1])
			line = rest
		}
		lines = append(lines, line)
	}
	return lines
}

// isSpace reports whether Python's str.strip treats r as white space.
func isSpace(r rune) bool { return unicode.IsSpace(r) || (r >= 0x1c && r <= 0x1f) }

// A settingName identifies a setting by its section and key.
type settingName struct{ section, key string }

// iniScanner holds the state of an INI parse.
type iniScanner struct {
	values       sections
	lineSettings []settingName // the setting that each line belongs to, if any
	err          error         // error for the first line that Keylime's parser would reject
	current      settingName   // current section, and the key that a continuation line extends
	value        string        // value of the current setting so far
	indent       int           // indentation of the last setting or section header
}

// scanINI parses lines by the rules of RawConfigParser:
//
//   - Only entire lines are comments. A "#" after a value is part of the value.
//   - Keys are converted to lower case.
//   - A line that is indented deeper than the preceding setting continues its value.
//   - Duplicate sections and keys are errors.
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
	indent := strings.Index(line, text)
	switch {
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
	s.current = settingName{section: section}
	if s.values[section] == nil {
		s.values[section] = map[string]any{}
	} else if section != "DEFAULT" {
		return fmt.Errorf("section [%s] appears twice", section)
	}
	return nil
}

func (s *iniScanner) scanSetting(i int, text string) (err error) {
	sep := strings.IndexAny(text, "=:")
	switch {
	case s.current.section == "":
		return errors.New("text before the first section")
	case sep < 1:
		return errors.New("neither a setting nor a section")
	}
	s.current.key = strings.ToLower(strings.TrimFunc(text[:sep], isSpace))
	if s.values[s.current.section][s.current.key] != nil {
		err = fmt.Errorf("%s appears twice in [%s]", s.current.key, s.current.section)
	}
	s.setValue(i, strings.TrimFunc(text[sep+1:], isSpace))
	return err
}

func (s *iniScanner) setValue(i int, value string) {
	s.value = value
	s.values[s.current.section][s.current.key] = value
	s.lineSettings[i] = s.current
}

var (
	tomlTablePattern = regexp.MustCompile(`^\s*\[\s*"?([A-Za-z0-9_.-]+)"?\s*\]\s*(#.*)?$`)
	// tomlSettingPattern matches a single-line setting. omen-agent never wrote multi-line settings.
	tomlSettingPattern = regexp.MustCompile(`^\s*"?([A-Za-z0-9_-]+)"?\s*=\s*("(?:[^"\\]|\\.)*"|'[^']*'|\[[^\[\]]*\]|[^"'\[{#\s]+)\s*(?:#.*)?$`)
)

// lineSettings returns the setting that each line belongs to. Lines that are not part of a setting
// get the zero value.
func (p Profile) lineSettings(lines []string) []settingName {
	if !p.TOML {
		return scanINI(lines).lineSettings
	}
	settings := make([]settingName, len(lines))
	section := ""
	for i, line := range lines {
		line = strings.TrimRight(line, "\r\n")
		if table := tomlTablePattern.FindStringSubmatch(line); table != nil {
			section = table[1]
		} else if match := tomlSettingPattern.FindStringSubmatch(line); match != nil {
			settings[i] = settingName{section, match[1]}
		}
	}
	return settings
}

// restoreKeys returns text with the lines of the given keys replaced by their lines in original. It
// removes keys that original does not contain.
func (p Profile) restoreKeys(text, original string, keys []string) string {
	lines := splitLines(text)
	originalLines := splitLines(original)
	originalText := map[settingName]string{}
	for i, setting := range p.lineSettings(originalLines) {
		originalText[setting] += originalLines[i]
	}
	for i, setting := range p.lineSettings(lines) {
		if setting.section == p.Component && slices.Contains(keys, setting.key) {
			lines[i] = originalText[setting]
			originalText[setting] = ""
		}
	}
	return strings.Join(lines, "")
}

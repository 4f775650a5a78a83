// SPDX-License-Identifier: Apache-2.0

package refdocs

import (
	_ "embed" // for descriptions.toml
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/BurntSushi/toml"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/metrics"
)

//go:embed descriptions.toml
var descriptionsTOML string

// An item is an error keyword, an exit code, an alarm, an alert or a journal event. Each kind of
// item uses only some of the fields.
type item struct {
	Name      string
	Text      string
	Fix       string
	Level     string
	ExitCode  string `toml:"exit_code"`
	MessageID string
}

// loadItems returns the named items from one section of descriptions.toml. The section must
// describe exactly those items.
func loadItems(section string, names []string) ([]item, error) {
	var sections map[string]map[string]item
	if _, err := toml.Decode(descriptionsTOML, &sections); err != nil {
		return nil, err
	}
	for name := range sections[section] {
		if !slices.Contains(names, name) {
			return nil, fmt.Errorf("descriptions.toml describes %s.%s, which does not exist", section, name)
		}
	}
	var items []item
	for _, name := range names {
		entry := sections[section][name]
		if entry.Text == "" && entry.Fix == "" {
			return nil, errUndescribed(section, name)
		}
		entry.Name = name
		items = append(items, entry)
	}
	return items, nil
}

// described returns an item for each constant of the named type in the package in dir, in source
// order. The descriptions come from the given section of descriptions.toml.
func (tree sourceTree) described(section, dir, typeName string) ([]item, error) {
	constants, err := tree.constants(dir, typeName)
	if err != nil {
		return nil, err
	}
	var names []string
	for _, c := range constants {
		names = append(names, c.Value)
	}
	return loadItems(section, names)
}

// exitCodes returns the exit codes of a program in ascending order.
func (tree sourceTree) exitCodes(program string) ([]item, error) {
	texts, err := tree.exitCodeTexts(program)
	if err != nil {
		return nil, err
	}
	var codes []string
	for code := 0; code <= maxExitCode; code++ {
		if texts[strconv.Itoa(code)] != "" {
			codes = append(codes, strconv.Itoa(code))
		}
	}
	items, err := loadItems(program+"-exit", codes)
	for i := range items {
		items[i].Text = texts[items[i].Name]
	}
	return items, err
}

const maxExitCode = 255

// metricFamilies returns all metrics in alphabetical order.
func metricFamilies() ([]metrics.Family, error) {
	families := metrics.Families()
	for _, family := range families {
		if family.Help == "" {
			return nil, errUndescribed("metric", family.Name)
		}
	}
	slices.SortFunc(families, func(a, b metrics.Family) int { return strings.Compare(a.Name, b.Name) })
	return families, nil
}

// alertPattern matches an alert in the rules file, and captures its comment, name and severity.
var alertPattern = regexp.MustCompile(`(?m)((?:^ *#.*\n)*) *- alert: (\w+)\n(?s:.*?)severity: (\w+)`)

// alerts returns the Prometheus alerts, with the comment above each as its text.
func (tree sourceTree) alerts() ([]item, error) {
	rules, err := os.ReadFile(filepath.Join(string(tree), "dist/prometheus/omen.rules.yml"))
	if err != nil {
		return nil, err
	}
	var items []item
	for _, match := range alertPattern.FindAllStringSubmatch(string(rules), -1) {
		text := strings.Join(commentParagraphs(match[1]), "\n\n")
		if text == "" {
			return nil, errUndescribed("alert", match[2])
		}
		items = append(items, item{Name: match[2], Text: text, Level: match[3]})
	}
	return items, nil
}

// events returns the journal events, with the comment on each constant as its text.
func (tree sourceTree) events() ([]item, error) {
	constants, err := tree.constants("internal/host/agent", "Event")
	if err != nil {
		return nil, err
	}
	var items []item
	for _, c := range constants {
		if c.Comment == "" {
			return nil, errUndescribed("event", c.Value)
		}
		items = append(items, item{Name: c.Value, Text: capitalize(c.Comment) + ".", MessageID: agent.Event(c.Value).MessageID()})
	}
	return items, nil
}

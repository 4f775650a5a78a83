// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"
)

// The origins in the comment on a merged line. Hosts store these words.
const (
	originListed   = "from"
	originUnlisted = "no longer in"
)

var markPattern = regexp.MustCompile(`# (from|no longer in) fleet\.toml \(([0-9a-f]{8})\)[^"'\n]*\n$`)

func checksum(value string) string { return fmt.Sprintf("%.4x", sha256.Sum256([]byte(value))) }

// mark returns the origin and the checksum in a statement's comment. Both are "" for the operator's line.
func (s *statement) mark() (origin, sum string) {
	if match := markPattern.FindStringSubmatch(s.text); match != nil && len(s.leaves) == 1 {
		return match[1], match[2]
	}
	return "", ""
}

func (e entry) isUnedited() bool {
	_, sum := e.mark()
	return sum == checksum(e.value)
}

func (e entry) write(value, origin, sum string) {
	e.text = fmt.Sprintf("%s = %s # %s fleet.toml (%s)\n", toml.Key(e.path), value, origin, sum)
}

// State describes the lines of agent.toml that came from fleet.toml.
type State struct {
	Listed   Set      // current values of the keys that the file had when it was last applied
	Unlisted []string // keys that are waiting to be pruned
	Edited   []string // keys whose value was changed by hand
}

// Inspect returns the state of a valid agent.toml.
func Inspect(text string) State {
	state := State{Listed: Set{}}
	if !strings.Contains(text, " fleet.toml (") {
		return state
	}
	d, _ := parseDocument(text) // an invalid file has no settings
	for k, e := range d.entries() {
		origin, _ := e.mark()
		switch origin {
		case "":
			continue
		case originListed:
			state.Listed[k] = e.value
		default:
			state.Unlisted = append(state.Unlisted, k.String())
		}
		if !e.isUnedited() {
			state.Edited = append(state.Edited, k.String())
		}
	}
	slices.Sort(state.Unlisted)
	slices.Sort(state.Edited)
	return state
}

// Options control what [Apply] may remove or overwrite.
type Options struct {
	Prune func(Key) bool // whether to remove a key that the file no longer has; nil removes none
	Force bool           // whether to overwrite values that were set by hand
}

// ErrConflict means that a value was set by hand, and that fleet.toml has another value.
var ErrConflict = errors.New("a hand edit conflicts with fleet.toml")

// Apply returns agent.toml with the wanted settings. Their certificates and secrets must already be in it.
func Apply(text string, wanted Set, o Options) (string, error) {
	d, err := parseDocument(text)
	if err != nil {
		return "", err
	}
	entries := d.entries()
	conflicts := d.dropUnwanted(entries, wanted, o)
	for _, k := range wanted.Keys() {
		e, exists := entries[k]
		switch {
		case !exists:
			if e, err = d.insert(k); err != nil {
				return "", err
			}
		case len(e.leaves) > 1:
			return "", fmt.Errorf("cannot set %s inside an inline table", k)
		case e.value != wanted[k] && !e.isUnedited():
			conflicts = append(conflicts, fmt.Sprintf("%s is %s on the host, but %s in the file", k, e.value, wanted[k]))
		}
		e.write(wanted[k], originListed, checksum(wanted[k]))
	}
	if len(conflicts) > 0 && !o.Force {
		slices.Sort(conflicts)
		return "", fmt.Errorf("%w: %s", ErrConflict, strings.Join(conflicts, "; "))
	}
	text = d.String()
	if !maps.Equal(Inspect(text).Listed, wanted) {
		return "", errors.New("cannot merge the settings into a file with inline or repeated tables")
	}
	return text, nil
}

// dropUnwanted removes or marks the keys that came from an earlier file.
func (d *document) dropUnwanted(entries map[Key]entry, wanted Set, o Options) (conflicts []string) {
	for k, e := range entries {
		switch origin, sum := e.mark(); {
		case origin == "" || wanted[k] != "":
		case o.Prune == nil || !o.Prune(k):
			e.write(e.value, originUnlisted, sum)
		default:
			if !e.isUnedited() {
				conflicts = append(conflicts, fmt.Sprintf("%s is %s on the host, but not in the file", k, e.value))
			}
			d.remove(e)
		}
	}
	return conflicts
}

// RemoveCertificate returns agent.toml without the certificate that a join has added for a profile. Lines
// that were written by hand become comments, so that nothing is lost.
func RemoveCertificate(text, profile string) (string, error) {
	d, err := parseDocument(text)
	i := d.index(Certificate, profile)
	if err != nil || i < 0 {
		return text, err
	}
	element := d[i]
	notes := map[*statement]string{}
	for k, e := range d.entries() {
		if e.block.element == element && !e.isUnedited() {
			notes[e.statement] += fmt.Sprintf("# removed with its service: %s = %s\n", k, e.value)
		}
	}
	for _, b := range slices.Backward(slices.Clone(d)) {
		if b.element != element {
			continue
		}
		for _, s := range b.statements {
			if len(s.leaves) > 0 {
				*s = statement{text: notes[s]}
			}
		}
		d.removeHeader(b)
	}
	return d.String(), nil
}

// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
)

const recordVersion = 1

// A Record holds the settings that a host has received from fleet.toml.
type Record map[Key]Applied

// Applied describes how a key was last applied.
type Applied struct {
	// Values holds the applied value. While a join replaces agent.toml, it holds the previous value too,
	// so that a crash makes neither look like a hand edit.
	Values []string `json:"values"`
	// Unlisted is true if fleet.toml no longer had the key, which is waiting to be pruned.
	Unlisted bool `json:"unlisted,omitempty"`
}

type recordFile struct {
	Version  int                `json:"version"`
	Settings map[string]Applied `json:"settings"`
}

// ParseRecord reverses [Record.String].
func ParseRecord(data []byte) (Record, error) {
	var file recordFile
	if err := json.Unmarshal(data, &file); err != nil {
		return nil, err
	}
	if file.Version != recordVersion {
		return nil, fmt.Errorf("unsupported format version %d", file.Version)
	}
	r := Record{}
	for name, applied := range file.Settings {
		k, err := ParseKey(name)
		if err != nil {
			return nil, err
		}
		r[k] = applied
	}
	return r, nil
}

// String returns the record as hosts store it.
func (r Record) String() string {
	file := recordFile{Version: recordVersion, Settings: map[string]Applied{}}
	for k, applied := range r {
		file.Settings[k.String()] = applied
	}
	data, _ := json.MarshalIndent(file, "", "  ") // marshaling strings cannot fail
	return string(data) + "\n"
}

func (r Record) wrote(k Key, value string) bool { return slices.Contains(r[k].Values, value) }

// Merge returns a record that fits agent.toml both before and after the change from r to next.
func (r Record) Merge(next Record) Record {
	merged := Record{}
	maps.Copy(merged, r)
	for k, applied := range next {
		applied.Values = slices.Concat(r[k].Values, applied.Values)
		slices.Sort(applied.Values)
		applied.Values = slices.Compact(applied.Values)
		merged[k] = applied
	}
	return merged
}

// WithProfileRenamed returns the record for a certificate that has received another profile.
func (r Record) WithProfileRenamed(from, to string) Record {
	renamed := Record{}
	for k, applied := range r {
		if k.Table == Certificate && k.Name == from {
			k.Name = to
		} else if k.Table == Certificate && k.Name == to {
			continue
		}
		renamed[k] = applied
	}
	return renamed
}

// SPDX-License-Identifier: Apache-2.0

package formats

import (
	"flag"
	"go/types"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/golden"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// TestGoldenJSON compares the keys, types and tag options of every JSON struct with a golden file.
// With -v, it logs the Go type of each struct.
func TestGoldenJSON(t *testing.T) {
	structs := encodedStructs(loadSource(t), "json", func(name string) bool {
		return strings.Contains(name, "encoding/json.") || strings.HasSuffix(name, "JSON")
	})
	// The configuration is encoded as JSON only to compute the renewal fingerprint. The tests of
	// the fingerprint cover the field names that matter there.
	structs = slices.DeleteFunc(structs, func(t types.Type) bool {
		fields := t.Underlying().(*types.Struct)
		return hasTag(fields, "toml") && !hasTag(fields, "json")
	})
	golden.Check(t, "json.golden", describeStructs(t, "json", structs), *update)
}

// TestGoldenTOML compares the keys of agent.toml and of program profiles with a golden file.
func TestGoldenTOML(t *testing.T) {
	structs := encodedStructs(loadSource(t), "toml", func(name string) bool {
		return strings.Contains(name, "/toml.")
	})
	golden.Check(t, "toml.golden", describeStructs(t, "toml", structs), *update)
}

// describeStructs describes each distinct struct in a paragraph, with a line per key. Paragraphs have no
// titles and are sorted by content, so they are independent of Go names. A struct that is nested
// in another gets no paragraph of its own.
func describeStructs(t *testing.T, tag string, structs []types.Type) string {
	t.Helper()
	w := shapeWriter{tag: tag, nested: map[*types.Struct]bool{}}
	described := map[types.Type]string{}
	for _, s := range structs {
		described[s] = strings.Join(w.describeFields("", s.Underlying().(*types.Struct), nil), "\n")
	}
	paragraphs := map[string]types.Type{}
	for _, s := range structs {
		if text := described[s]; text != "" && !w.nested[s.Underlying().(*types.Struct)] {
			paragraphs[text] = s
		}
	}
	sorted := slices.Sorted(maps.Keys(paragraphs))
	if testing.Verbose() {
		for _, text := range sorted {
			t.Logf("%.100s: %.60q", paragraphs[text], text)
		}
	}
	return strings.Join(sorted, "\n\n") + "\n"
}

type shapeWriter struct {
	tag    string
	nested map[*types.Struct]bool
}

// describeFields returns a line for each key of a struct. It keeps the declaration order, because some
// encodings are hashed, so reordering their fields would change the hash.
func (w shapeWriter) describeFields(prefix string, s *types.Struct, parents []*types.Struct) []string {
	parents = append(slices.Clone(parents), s)
	var lines []string
	for i := range s.NumFields() {
		field := s.Field(i)
		key, options, _ := strings.Cut(reflect.StructTag(s.Tag(i)).Get(w.tag), ",")
		kind, inner := describeType(field.Type())
		inlined := field.Embedded() && key == "" && inner != nil
		if key == "-" || !field.Exported() && !inlined {
			continue
		}
		innerPrefix := prefix
		if !inlined {
			if key == "" {
				key = field.Name()
			}
			lines = append(lines, strings.TrimSpace(prefix+key+" "+kind+" "+options))
			innerPrefix += key + "."
		}
		if inner != nil && !slices.Contains(parents, inner) {
			w.nested[inner] = true
			lines = append(lines, w.describeFields(innerPrefix, inner, parents)...)
		}
	}
	return lines
}

// describeType returns a description of t that contains no type names from this module. It also returns
// the struct that t contains, if any.
func describeType(t types.Type) (string, *types.Struct) {
	if name := opaqueName(t); name != "" {
		return name, nil
	}
	var prefix string
	switch underlying := t.Underlying().(type) {
	case *types.Struct:
		return "object", underlying
	case *types.Basic:
		return types.Typ[underlying.Kind()].Name(), nil // gives byte and uint8 the same name
	case *types.Interface:
		return "any", nil
	case *types.Pointer:
		prefix = "*"
	case *types.Slice:
		prefix = "[]"
	case *types.Array:
		prefix = "[" + strconv.FormatInt(underlying.Len(), 10) + "]"
	case *types.Map:
		key, _ := describeType(underlying.Key())
		prefix = "map[" + key + "]"
	default:
		return "unsupported", nil
	}
	kind, inner := describeType(t.Underlying().(interface{ Elem() types.Type }).Elem())
	return prefix + kind, inner
}

// opaqueName returns a description of t if t belongs to another module, or has a MarshalText or
// UnmarshalText method. It returns "" for all other types.
func opaqueName(t types.Type) string {
	named, ok := types.Unalias(t).(*types.Named)
	if !ok {
		return ""
	}
	if !inModule(named.Obj().Pkg()) {
		name := types.TypeString(named, (*types.Package).Name)
		if name == "jsontext.Value" { // also known as json.RawMessage
			return "any"
		}
		return name
	}
	methods := types.NewMethodSet(types.NewPointer(named))
	if methods.Lookup(nil, "MarshalText") != nil || methods.Lookup(nil, "UnmarshalText") != nil {
		return "text"
	}
	return ""
}

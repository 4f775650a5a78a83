// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"go/constant"
	"go/types"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
)

// A generator collects Go declarations, one for each exported name. A declaration stops compiling
// if its name changes incompatibly.
type generator struct {
	uses        strings.Builder
	importNames map[string]string // local package names, keyed by import path
}

func (g *generator) add(format string, args ...any) {
	fmt.Fprintf(&g.uses, format+"\n", args...)
}

func (g *generator) importSpecs() string {
	var text strings.Builder
	for _, path := range slices.Sorted(maps.Keys(g.importNames)) {
		fmt.Fprintf(&text, "\t%s %q\n", g.importNames[path], path)
	}
	return text.String()
}

// qualify returns the local name of an imported package. If the package's own name is taken,
// qualify prefixes it with its parent directories.
func (g *generator) qualify(p *types.Package) string {
	if name, ok := g.importNames[p.Path()]; ok {
		return name
	}
	name := p.Name()
	for parent := path.Dir(p.Path()); slices.Contains(slices.Collect(maps.Values(g.importNames)), name); parent = path.Dir(parent) {
		name = strings.Map(keepLetters, path.Base(parent)) + name
	}
	g.importNames[p.Path()] = name
	return name
}

func keepLetters(r rune) rune {
	if r >= 'a' && r <= 'z' {
		return r
	}
	return -1
}

var (
	blankResultPattern    = regexp.MustCompile(`#rv\d+`)                               // the compiler's name for a blank result
	unexportedNamePattern = regexp.MustCompile(`\w\.[a-z_]|interface\{.*\b[a-z]\w*\(`) // a name that other modules cannot refer to
)

// typeString formats t as another module would write it, and reports whether another module can
// refer to t at all.
func (g *generator) typeString(t types.Type) (string, bool) {
	savedNames := maps.Clone(g.importNames)
	nameable := true
	text := blankResultPattern.ReplaceAllString(types.TypeString(t, func(p *types.Package) string {
		nameable = nameable && !privatePathPattern.MatchString(p.Path())
		return g.qualify(p)
	}), "_")
	nameable = nameable && !unexportedNamePattern.MatchString(text)
	if !nameable {
		g.importNames = savedNames // discard the imports that formatting t added
	}
	return text, nameable
}

func (g *generator) use(o types.Object) {
	name := g.qualify(o.Pkg()) + "." + o.Name()
	if t, isType := o.(*types.TypeName); isType {
		g.useType(name, t)
		return
	}
	switch o := o.(type) {
	case *types.Const:
		g.useConst(name, o)
	case *types.Var:
		text, _ := g.typeString(o.Type())
		g.add("var _ *%s = &%s", text, name)
	case *types.Func:
		g.useFunc(name, stripParamNames(o.Signature()))
	}
}

func (g *generator) useFunc(name string, s *types.Signature) {
	if text, nameable := g.typeString(s); nameable {
		g.add("var _ %s = %s", text, name)
	} else {
		g.add("var _ = %s", name)
	}
}

// stripParamNames returns s without its parameter and result names. It prepends the parameters in
// leading, such as a receiver.
func stripParamNames(s *types.Signature, leading ...*types.Var) *types.Signature {
	strip := func(tuple *types.Tuple, vars ...*types.Var) *types.Tuple {
		for v := range tuple.Variables() {
			vars = append(vars, types.NewParam(v.Pos(), v.Pkg(), "", v.Type()))
		}
		return types.NewTuple(vars...)
	}
	return types.NewSignatureType(nil, nil, nil, strip(s.Params(), leading...), strip(s.Results()), s.Variadic())
}

// useConst adds a declaration that checks the type of a constant. For strings and TPM handles it
// also checks the value, because programs send, store or look up these values. The values of hints
// and of other numbers, which are limits and versions, may change.
func (g *generator) useConst(name string, c *types.Const) {
	text, _ := g.typeString(types.Default(c.Type()))
	g.add("func _() { x := %s; var _ *%s = &x }", name, text)
	if (c.Val().Kind() == constant.String && !strings.HasSuffix(name, "Hint")) || strings.HasSuffix(text, ".TPMHandle") {
		g.add("var _ = map[bool]string{%s == %s: \"as it was\", false: \"another value\"}", name, c.Val().ExactString())
	}
}

func (g *generator) useType(name string, o *types.TypeName) {
	t := o.Type()
	if target, nameable := g.typeString(types.Unalias(t)); o.IsAlias() && nameable && target != name {
		g.add("func _(x *%s) { var _ *%s = x }", name, target)
	}
	switch underlying := t.Underlying().(type) {
	case *types.Struct:
		g.useStruct(name, t, underlying)
	case *types.Interface:
		// Other modules may implement the interface, so it must not gain methods.
		if text, nameable := g.typeString(underlying); nameable {
			g.add("func _(x %s, y %s) { y = x; x = y }", text, name)
		}
	default:
		if text, nameable := g.typeString(underlying); nameable {
			g.add("func _(x *%s) { _ = (*%s)(x) }", name, text)
		} else {
			g.add("func _(%s) {}", name)
		}
	}
	g.useMethods(name, t)
}

func (g *generator) useStruct(name string, t types.Type, s *types.Struct) {
	if types.Comparable(t) {
		g.add("var _ map[%s]bool", name)
	}
	g.add("var _ = %s{}", name)
	for f := range s.Fields() {
		if !f.Exported() {
			continue
		}
		if text, nameable := g.typeString(f.Type()); nameable {
			g.add("func _(v %s) { x := %s{%s: v}; v = *same(&v, &x.%[3]s) }", text, name, f.Name())
		} else {
			g.add("func _(x %s) { _ = x.%s }", name, f.Name())
		}
	}
}

// useMethods adds a declaration that checks each exported method of t. It uses a value receiver if
// the method is in the method set of t, and a pointer receiver otherwise.
func (g *generator) useMethods(name string, t types.Type) {
	direct := types.NewMethodSet(t)
	all := types.NewMethodSet(types.NewPointer(t))
	if types.IsInterface(t) {
		all = direct
	}
	for m := range all.Methods() {
		if !m.Obj().Exported() {
			continue
		}
		receiver := t
		text := name
		if direct.Lookup(m.Obj().Pkg(), m.Obj().Name()) == nil {
			receiver = types.NewPointer(t)
			text = "(*" + name + ")"
		}
		g.useFunc(text+"."+m.Obj().Name(), stripParamNames(m.Type().(*types.Signature), types.NewParam(0, nil, "", receiver)))
	}
}

// SPDX-License-Identifier: Apache-2.0

package formats

import (
	"go/ast"
	"go/types"
	"reflect"
	"strings"
)

// flowAnalysis finds the types whose values reach an encoder or decoder. It follows values
// backwards through interface variables, fields, function results and type parameters, so it finds
// structs without tags and needs no list of wrapper functions. It does not follow calls of function
// values or interface methods. A struct that is passed only through such calls is found only if it
// has tags.
type flowAnalysis struct {
	*source
	tag            string                            // "json" or "toml"
	assignedValues map[types.Object][]ast.Expr       // values stored in a variable, or returned by a function
	typeArgs       map[*types.TypeParam][]types.Type // instantiations of a type parameter
	seenVars       map[types.Object]bool
	seenTypes      map[types.Type]bool
	structs        []types.Type
}

// encodedStructs returns the struct types that are encoded or decoded. A struct qualifies if its
// fields have the given tag, or if it is passed to a codec. isCodec reports whether a function of
// another module is a codec.
func encodedStructs(s *source, tag string, isCodec func(fullName string) bool) []types.Type {
	f := &flowAnalysis{
		source:         s,
		tag:            tag,
		assignedValues: map[types.Object][]ast.Expr{},
		typeArgs:       map[*types.TypeParam][]types.Type{},
		seenVars:       map[types.Object]bool{},
		seenTypes:      map[types.Type]bool{},
	}
	s.inspect(f.recordAssignments)
	f.recordTypeArgs()
	s.inspect(func(node ast.Node) {
		switch node := node.(type) {
		case *ast.CallExpr:
			if fn, ok := f.object(node.Fun).(*types.Func); ok && !inModule(fn.Pkg()) && isCodec(fn.FullName()) {
				f.followInterfaceArgs(fn, node)
			}
		case *ast.StructType:
			if t, ok := s.info.TypeOf(node).(*types.Struct); ok && hasTag(t, tag) {
				f.followType(t)
			}
		case *ast.CompositeLit:
			// OpenBao's SDK and client encode such maps as JSON, in code that this analysis does
			// not see.
			if tag == "json" && isMapOfAny(s.info.TypeOf(node)) {
				f.followValue(node)
			}
		case *ast.AssignStmt:
			if index, ok := node.Lhs[0].(*ast.IndexExpr); ok && tag == "json" && isMapOfAny(s.info.TypeOf(index.X)) {
				f.followValue(node.Rhs[0])
			}
		}
	})
	return f.structs
}

func hasTag(t *types.Struct, tag string) bool {
	for i := range t.NumFields() {
		if strings.Contains(t.Tag(i), tag+`:"`) {
			return true
		}
	}
	return false
}

func isMapOfAny(t types.Type) bool {
	m, ok := t.Underlying().(*types.Map)
	return ok && isAny(m.Elem())
}

// isAny reports whether t is the empty interface. Errors and other interfaces with methods are
// never encoded.
func isAny(t types.Type) bool {
	i, ok := types.Unalias(t).(*types.Interface)
	return ok && i.Empty()
}

// object returns the variable, field or function that an expression refers to, or nil.
func (f *flowAnalysis) object(expr ast.Expr) types.Object {
	switch expr := ast.Unparen(expr).(type) {
	case *ast.SelectorExpr:
		return f.object(expr.Sel)
	case *ast.IndexExpr:
		return f.object(expr.X)
	case *ast.IndexListExpr:
		return f.object(expr.X)
	case *ast.CallExpr:
		return f.object(expr.Fun)
	case *ast.Ident:
		switch object := f.info.ObjectOf(expr).(type) {
		case *types.Func:
			return object.Origin()
		case *types.Var:
			return object.Origin()
		}
	}
	return nil
}

func (f *flowAnalysis) assign(to types.Object, value ast.Expr) {
	if to != nil {
		f.assignedValues[to] = append(f.assignedValues[to], value)
	}
}

func (f *flowAnalysis) recordAssignments(node ast.Node) {
	switch node := node.(type) {
	case *ast.AssignStmt:
		for i, left := range node.Lhs {
			f.assign(f.object(left), node.Rhs[min(i, len(node.Rhs)-1)])
		}
	case *ast.ValueSpec:
		for i, value := range node.Values {
			f.assign(f.object(node.Names[i]), value)
		}
	case *ast.CompositeLit:
		fields, isStruct := f.info.TypeOf(node).Underlying().(*types.Struct)
		for i, element := range node.Elts {
			if pair, ok := element.(*ast.KeyValueExpr); ok {
				f.assign(f.object(pair.Key), pair.Value)
			} else if isStruct {
				f.assign(fields.Field(i).Origin(), element)
			}
		}
	case *ast.CallExpr:
		if fn, ok := f.object(node.Fun).(*types.Func); ok && fn.Signature().Params().Len() > 0 {
			for i, arg := range node.Args {
				f.assign(parameter(fn, i), arg)
			}
		}
	case *ast.FuncDecl:
		for inner := range ast.Preorder(node) {
			if statement, ok := inner.(*ast.ReturnStmt); ok && len(statement.Results) > 0 {
				f.assign(f.object(node.Name), statement.Results[0])
			}
		}
	}
}

// parameter returns the parameter that receives argument i, which may be variadic.
func parameter(fn *types.Func, i int) *types.Var {
	params := fn.Signature().Params()
	return params.At(min(i, params.Len()-1))
}

func (f *flowAnalysis) recordTypeArgs() {
	record := func(params *types.TypeParamList, args *types.TypeList) {
		for i := range params.Len() {
			f.typeArgs[params.At(i)] = append(f.typeArgs[params.At(i)], args.At(i))
		}
	}
	for name, instance := range f.info.Instances {
		switch generic := f.info.Uses[name].Type().(type) {
		case *types.Signature:
			record(generic.TypeParams(), instance.TypeArgs)
		case *types.Named:
			record(generic.TypeParams(), instance.TypeArgs)
			for method := range generic.Methods() { // each method redeclares the type parameters
				record(method.Signature().RecvTypeParams(), instance.TypeArgs)
			}
		}
	}
}

func (f *flowAnalysis) followInterfaceArgs(fn *types.Func, call *ast.CallExpr) {
	for i, arg := range call.Args {
		if isAny(parameter(fn, i).Type()) {
			f.followValue(arg)
		}
	}
}

func (f *flowAnalysis) followValue(expr ast.Expr) {
	t := f.info.TypeOf(expr)
	if tuple, ok := t.(*types.Tuple); ok {
		t = tuple.At(0).Type()
	}
	f.followType(t)
	switch expr := ast.Unparen(expr).(type) {
	case *ast.UnaryExpr:
		f.followValue(expr.X)
	case *ast.KeyValueExpr:
		f.followValue(expr.Value)
	case *ast.CompositeLit:
		if _, isStruct := t.Underlying().(*types.Struct); !isStruct {
			for _, element := range expr.Elts {
				f.followValue(element)
			}
		}
	default:
		if isAny(t) {
			f.followVar(f.object(expr))
		}
	}
}

func (f *flowAnalysis) followVar(v types.Object) {
	if f.seenVars[v] {
		return
	}
	f.seenVars[v] = true
	for _, value := range f.assignedValues[v] {
		f.followValue(value)
	}
}

func (f *flowAnalysis) followType(t types.Type) {
	if t == nil || f.seenTypes[t] {
		return
	}
	f.seenTypes[t] = true
	if param, ok := t.(*types.TypeParam); ok {
		for _, arg := range f.typeArgs[param] {
			f.followType(arg)
		}
		return
	}
	if opaqueName(t) != "" {
		return
	}
	switch underlying := t.Underlying().(type) {
	case interface{ Elem() types.Type }: // pointer, slice, array or map
		f.followType(underlying.Elem())
	case *types.Struct:
		f.structs = append(f.structs, t)
		for i := range underlying.NumFields() {
			field := underlying.Field(i)
			if !field.Exported() && !field.Embedded() || reflect.StructTag(underlying.Tag(i)).Get(f.tag) == "-" {
				continue
			}
			f.followType(field.Type())
			if isAny(field.Type()) {
				f.followVar(field.Origin())
			}
		}
	}
}

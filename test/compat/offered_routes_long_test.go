// SPDX-License-Identifier: Apache-2.0

//go:build long

package compat_test

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// A specification is what OpenBao says of its routes (OpenAPI 3).
type specification struct {
	Paths map[string]struct {
		Get, Post, Delete *operation
		Parameters        []parameter
	}
	Components struct{ Schemas map[string]schema }
}

type operation struct {
	OperationID string
	Parameters  []parameter
}

type parameter struct {
	Name   string
	Schema schema
}

type schema struct {
	Type       string
	Default    json.RawMessage
	Properties map[string]schema
	Required   []string
}

// kind is the type of a field, with its default.
func (s schema) kind() string {
	kind := s.Type
	if kind == "" {
		kind = "any"
	}
	if s.Default != nil {
		kind += "=" + strings.ReplaceAll(string(s.Default), " ", "")
	}
	return kind
}

// routes are those of the running plugin, with what they take and answer. What has to be
// given now, and had not to be, is an error.
func routes(ctx context.Context, t *testing.T, bao *testnet.OpenBao) found {
	raw := must.Get(must.Get(bao.Admin(ctx))(t).Logical().ReadRawWithContext(ctx, "sys/internal/specs/openapi"))(t)
	defer raw.Body.Close()
	var said specification
	must.OK(t, json.NewDecoder(raw.Body).Decode(&said))
	all, before := found{}, offered(t, "routes")
	for path, item := range said.Paths {
		if !strings.HasPrefix(path, "/auth/tpm/") {
			continue
		}
		for method, o := range map[string]*operation{"GET": item.Get, "POST": item.Post, "DELETE": item.Delete} {
			if o == nil {
				continue
			}
			route := method + " " + path[1:]
			for _, need := range said.describe(all, route, o, item.Parameters) {
				if slices.Contains(before, route) && !slices.Contains(before, need) {
					t.Errorf("%s: it had not", need)
				}
			}
		}
	}
	for _, promise := range before { // what had to be given may be left out now
		all[promise] = all[promise] || strings.Contains(promise, " needs ")
	}
	return all
}

// describe adds a route to what was found, and gives what it needs.
func (s specification) describe(all found, route string, o *operation, shared []parameter) (needs []string) {
	all[route] = true
	for _, p := range slices.Concat(shared, o.Parameters) {
		all[route+" takes "+p.Name+" "+p.Schema.kind()] = true
	}
	name := ""
	for word := range strings.SplitSeq(o.OperationID, "-") {
		name += strings.ToUpper(word[:1]) + word[1:]
	}
	request := s.Components.Schemas[name+"Request"]
	for field, what := range request.Properties {
		all[route+" takes "+field+" "+what.kind()] = true
	}
	for field, what := range s.Components.Schemas[name+"Response"].Properties {
		what.Default = nil
		all[route+" answers "+field+" "+what.kind()] = true
	}
	for _, field := range request.Required {
		needs = append(needs, route+" needs "+field)
	}
	return needs
}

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

// An openAPISpec is the part of OpenBao's OpenAPI 3 document that describes routes.
type openAPISpec struct {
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

// typeAndDefault returns the type of a field, followed by its default value if it has one.
func (s schema) typeAndDefault() string {
	kind := s.Type
	if kind == "" {
		kind = "any"
	}
	if s.Default != nil {
		kind += "=" + strings.ReplaceAll(string(s.Default), " ", "")
	}
	return kind
}

// collectRoutes returns the routes of the running plugin, with their request and response fields.
// It fails the test if a released route has gained a required field.
func collectRoutes(ctx context.Context, t *testing.T, bao *testnet.OpenBao) featureSet {
	raw := must.Get(must.Get(bao.AdminClient(ctx))(t).Logical().ReadRawWithContext(ctx, "sys/internal/specs/openapi"))(t)
	defer raw.Body.Close()
	var spec openAPISpec
	must.OK(t, json.NewDecoder(raw.Body).Decode(&spec))
	features := featureSet{}
	released := releasedFeatures(t, "routes")
	for path, item := range spec.Paths {
		if !strings.HasPrefix(path, "/auth/tpm/") {
			continue
		}
		for method, o := range map[string]*operation{"GET": item.Get, "POST": item.Post, "DELETE": item.Delete} {
			if o == nil {
				continue
			}
			route := method + " " + path[1:]
			for _, requirement := range spec.addRoute(features, route, o, item.Parameters) {
				if slices.Contains(released, route) && !slices.Contains(released, requirement) {
					t.Errorf("%s, which was optional in the release", requirement)
				}
			}
		}
	}
	// Mark all released requirements as present, because a required field may become optional.
	for _, feature := range released {
		features[feature] = features[feature] || strings.Contains(feature, " needs ")
	}
	return features
}

// addRoute adds a route and its fields to features. It returns one feature for each required field.
func (s openAPISpec) addRoute(features featureSet, route string, op *operation, shared []parameter) (required []string) {
	features[route] = true
	for _, p := range slices.Concat(shared, op.Parameters) {
		features[route+" takes "+p.Name+" "+p.Schema.typeAndDefault()] = true
	}
	name := ""
	for word := range strings.SplitSeq(op.OperationID, "-") {
		name += strings.ToUpper(word[:1]) + word[1:]
	}
	request := s.Components.Schemas[name+"Request"]
	for field, property := range request.Properties {
		features[route+" takes "+field+" "+property.typeAndDefault()] = true
	}
	for field, property := range s.Components.Schemas[name+"Response"].Properties {
		property.Default = nil
		features[route+" answers "+field+" "+property.typeAndDefault()] = true
	}
	for _, field := range request.Required {
		required = append(required, route+" needs "+field)
	}
	return required
}

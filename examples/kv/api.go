package main

// This file implements the store's HTTP API.

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/lwwmap"
)

// api serves the values over HTTP.
type api struct {
	values *lwwmap.Map[json.RawMessage]
	list   *memberlist.Memberlist
}

func newAPI(values *lwwmap.Map[json.RawMessage], list *memberlist.Memberlist, o *adminAPI) http.Handler {
	a := api{values: values, list: list}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /kv", a.listAll)
	mux.HandleFunc("GET /kv/{key}", a.get)
	mux.HandleFunc("PUT /kv/{key}", a.put)
	mux.HandleFunc("DELETE /kv/{key}", a.remove)
	mux.HandleFunc("GET /members", a.members)
	o.handle(mux)
	return mux
}

// listAll responds with a JSON object that has all keys and values.
func (a api) listAll(w http.ResponseWriter, _ *http.Request) {
	writeJSON(w, http.StatusOK, maps.Collect(a.values.All()))
}

func (a api) get(w http.ResponseWriter, r *http.Request) {
	value, found := a.values.Get(r.PathValue("key"))
	if !found {
		writeError(w, http.StatusNotFound, errors.New("no such key"))
		return
	}
	writeJSON(w, http.StatusOK, value)
}

// put accepts any JSON value as the body.
func (a api) put(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 64<<10)) // lwwmap's limit
	// Strip the byte order mark that some editors add.
	body = bytes.TrimPrefix(body, []byte("\ufeff"))
	var tooLarge *http.MaxBytesError
	switch {
	case errors.As(err, &tooLarge):
		writeError(w, http.StatusRequestEntityTooLarge, lwwmap.ErrTooLarge)
	case err != nil:
		writeError(w, http.StatusBadRequest, err)
	case !utf8.Valid(body): // json.Valid accepts invalid UTF-8
		writeError(w, http.StatusBadRequest, errors.New("the body is not UTF-8, which JSON requires"))
	case !json.Valid(body):
		writeError(w, http.StatusBadRequest, errors.New("the body is not JSON"))
	case !utf8.ValidString(r.PathValue("key")):
		writeError(w, http.StatusBadRequest, errors.New("the key is not UTF-8"))
	default:
		writeResult(w, a.values.Set(r.PathValue("key"), body))
	}
}

// remove deletes a key. A missing key is not an error, because another node may have just set it.
func (a api) remove(w http.ResponseWriter, r *http.Request) {
	writeResult(w, a.values.Delete(r.PathValue("key")))
}

// writeResult responds with the status that corresponds to the result of Set or Delete.
func writeResult(w http.ResponseWriter, err error) {
	switch {
	case err == nil:
		w.WriteHeader(http.StatusNoContent)
	case errors.Is(err, lwwmap.ErrTooLarge):
		writeError(w, http.StatusRequestEntityTooLarge, err)
	case errors.Is(err, lwwmap.ErrFull):
		writeError(w, http.StatusInsufficientStorage, err)
	default:
		writeError(w, http.StatusInternalServerError, err)
	}
}

type member struct {
	Name    string `json:"name"`
	Address string `json:"address"`
}

func (a api) members(w http.ResponseWriter, _ *http.Request) {
	members := []member{}
	for _, node := range a.list.Members() {
		members = append(members, member{Name: node.Name, Address: node.Address()})
	}
	slices.SortFunc(members, func(a, b member) int { return strings.Compare(a.Name, b.Name) })
	writeJSON(w, http.StatusOK, members)
}

func writeJSON(w http.ResponseWriter, status int, value any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	// An error means that the client has disconnected.
	_ = json.NewEncoder(w).Encode(value)
}

func writeError(w http.ResponseWriter, status int, err error) {
	writeJSON(w, status, map[string]string{"error": err.Error()})
}

package router

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"
)

// Limits of a ClientList, which keep it small on a node with many clients or long client names.
const (
	maxListedClients = 200
	maxClientText    = 128
)

// ClientFilter selects client connections. Empty fields match all.
type ClientFilter struct {
	User string
	// Text is a case-insensitive part of the node, address, name, user, library or last command.
	Text string
}

// ClientList is a bounded list of client connections.
type ClientList struct {
	Total   int          `json:"total" doc:"Number of matching connections, including those not listed"`
	Clients []ClientInfo `json:"clients" doc:"Up to 200 connections: most unsent output first, then most recently active"`
}

// ClientInfo describes a client connection.
type ClientInfo struct {
	Node    string `json:"node"`
	ID      int64  `json:"id" doc:"CLIENT ID"`
	Addr    string `json:"addr"`
	Name    string `json:"name"`
	User    string `json:"user"`
	Library string `json:"library"`
	DB      int    `json:"db"`
	Command string `json:"command" doc:"Last command"`
	Age     int64  `json:"age_s"`
	Idle    int64  `json:"idle_s"`
	Unsent  int    `json:"unsent_bytes" doc:"Output that the client has not read yet"`
}

// Clients lists this node's connections that match a filter.
func (r *Router) Clients(ctx context.Context, f ClientFilter) (ClientList, error) {
	var all []ClientInfo
	sessions := clientCommand{r: r, only: f.User}
	if err := sessions.each(ctx, func(s *session) { all = append(all, clientInfoOf(s)) }); err != nil {
		return ClientList{}, err
	}
	text := strings.ToLower(f.Text)
	all = slices.DeleteFunc(all, func(c ClientInfo) bool {
		return !strings.Contains(strings.ToLower(strings.Join([]string{c.Node, c.Addr, c.Name, c.User, c.Library, c.Command}, " ")), text)
	})
	list := ClientList{Clients: []ClientInfo{}}
	list.Add(ClientList{Total: len(all), Clients: all})
	return list, nil
}

// Add merges another node's list into l.
func (l *ClientList) Add(other ClientList) {
	all := append(l.Clients, other.Clients...)
	slices.SortFunc(all, func(a, b ClientInfo) int {
		return cmp.Or(cmp.Compare(b.Unsent, a.Unsent), cmp.Compare(a.Idle, b.Idle), cmp.Compare(a.ID, b.ID), cmp.Compare(a.Node, b.Node))
	})
	l.Total, l.Clients = l.Total+other.Total, all[:min(len(all), maxListedClients)]
}

func clientInfoOf(s *session) ClientInfo {
	short := func(text string) string { return text[:min(len(text), maxClientText)] }
	c := ClientInfo{
		Node: s.l.r.cfg.NodeID, ID: s.id, Addr: s.addr, Name: short(s.name), User: s.login.name(), DB: int(s.db), Unsent: s.io().queued,
		Library: strings.TrimSpace(short(s.library.name) + " " + short(s.library.version)),
		Age:     (s.l.now - s.created) / int64(time.Second), Idle: (s.l.now - s.active) / int64(time.Second),
	}
	if s.lastCommand != nil {
		c.Command = s.lastCommand.Name
	}
	return c
}

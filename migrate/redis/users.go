package redis

import (
	"context"
	"slices"
	"strings"

	"codis/migrate/fence"
)

// watching are the commands of clients that look at a server, and not at its data.
var watching = []string{"info", "config", "config|get", "client", "client|list", "slowlog", "slowlog|get", "latency", "latency|latest", "role", "command", "null"}

// Users reads a server's CLIENT LIST. It returns the clients that may use its data, as address and last command: all but
// replicas, Sentinels, monitoring and this cluster's own connections.
func Users(list string) (users []string) {
	for line := range strings.Lines(list) {
		fields := map[string]string{}
		for field := range strings.FieldsSeq(line) {
			name, value, _ := strings.Cut(field, "=")
			fields[name] = value
		}
		switch command := strings.ToLower(fields["cmd"]); {
		case strings.ContainsAny(fields["flags"], "SMO"), slices.Contains(watching, command):
		case strings.HasPrefix(fields["name"], "codis"), strings.HasPrefix(fields["name"], "sentinel-"):
		case strings.HasPrefix(fields["name"], "listener:") && strings.Contains(fields["name"], "@"): // a node's subscriptions
		default:
			users = append(users, fields["addr"]+" ("+command+")")
		}
	}
	return users
}

// AskUsers returns the Users of a server.
func AskUsers(ctx context.Context, t Target) ([]string, error) {
	list, err := clientList(ctx, t)
	return Users(list), err
}

// HasNodes reports whether nodes of any cluster are connected to a server.
func HasNodes(ctx context.Context, t Target) (bool, error) {
	list, err := clientList(ctx, t)
	return slices.ContainsFunc(strings.Fields(list), func(field string) bool {
		_, isNode := fence.ParseOwner(strings.TrimPrefix(field, "name="))
		return isNode
	}), err
}

func clientList(ctx context.Context, t Target) (string, error) {
	c, err := Dial(ctx, t)
	if err != nil {
		return "", err
	}
	defer c.Close()
	list, err := c.Do(ctx, "CLIENT", "LIST")
	if err != nil {
		return "", Explain(t.Addr, err)
	}
	return list.Text(), nil
}

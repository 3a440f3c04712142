package redis

import (
	"context"
	"slices"
	"strings"

	"codis/migrate/fence"
)

// monitoringCommands are the commands that inspect a server without accessing its data, or that open a connection.
var monitoringCommands = []string{"info", "config", "config|get", "client", "client|list", "slowlog", "slowlog|get", "latency", "latency|latest", "role", "command", "null",
	"auth", "hello"}

// Users parses CLIENT LIST output and returns the address and last command of each client that may access data. It excludes
// replicas, Sentinels, monitoring tools and the cluster's own connections.
func Users(list string) (users []string) {
	for line := range strings.Lines(list) {
		fields := ClientFields(line)
		switch command := strings.ToLower(fields["cmd"]); {
		case strings.ContainsAny(fields["flags"], "SMO"), slices.Contains(monitoringCommands, command):
		case strings.HasPrefix(fields["name"], "codis"), strings.HasPrefix(fields["name"], "sentinel-"):
		case strings.HasPrefix(fields["name"], "listener:") && strings.Contains(fields["name"], "@"): // a node's subscriptions
		default:
			users = append(users, fields["addr"]+" ("+command+")")
		}
	}
	return users
}

// ClientFields parses a line of CLIENT LIST output.
func ClientFields(line string) map[string]string {
	fields := map[string]string{}
	for field := range strings.FieldsSeq(line) {
		name, value, _ := strings.Cut(field, "=")
		fields[name] = value
	}
	return fields
}

// AskUsers runs CLIENT LIST on a server and returns the result of Users.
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

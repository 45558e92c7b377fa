-- Speeds up queries for a rare attack type within a tenant's events.
CREATE INDEX events_type ON events (tenant, type, time, id);

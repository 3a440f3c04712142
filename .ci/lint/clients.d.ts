// Only `make clients` installs these packages.
declare module "bull";
declare module "bullmq";
declare module "ioredis";
declare module "mqtt";
declare module "redis";

"""The clients of all services. Every exchange crosses between the steady node and another one."""

"""Lists all dashboards."""

from deploy.grafana import fleet, life, overview, pool, reliability, tenants
from deploy.grafana.panel import DashboardSet

BOOK = DashboardSet(
    (overview.BOARD, pool.BOARD, tenants.BOARD, life.BOARD, reliability.BOARD, fleet.BOARD)
)

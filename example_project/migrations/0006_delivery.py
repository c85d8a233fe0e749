"""The deliveries of the shop, and a stock that cannot be negative."""

from django.db import migrations, models
from django.utils import timezone


class Migration(migrations.Migration):
    dependencies = [("example_project", "0005_product")]
    operations = [
        migrations.AlterField(model_name="product", name="stock", field=models.PositiveIntegerField()),
        migrations.CreateModel(
            name="Delivery",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("arrived", models.DateTimeField(default=timezone.now)),
                ("item", models.CharField(max_length=60)),
                ("pieces", models.PositiveIntegerField()),
            ],
        ),
    ]
